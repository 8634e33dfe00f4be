-- Version 7: the digest that tells a duplicate from a different message under the same id. The form of some stored
-- values changes too.

ALTER TABLE #event ADD payload_digest bigint NULL;

-- What the reason contains. A reason without it is masked.
ALTER TABLE #event ADD reason_kind bigint NULL;
ALTER TABLE #history ADD reason_kind bigint NULL;
