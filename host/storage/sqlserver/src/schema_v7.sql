-- Version 7: the digest that tells a duplicate from a different message under the same id. The form of some stored
-- values changes too.

ALTER TABLE #event ADD payload_digest bigint NULL;
