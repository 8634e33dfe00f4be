-- The table has no unique key: only the inbox prevents a second row.
CREATE TABLE audit_log (payer text NOT NULL, cents bigint NOT NULL);
