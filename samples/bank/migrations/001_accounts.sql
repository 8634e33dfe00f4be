CREATE TABLE account (name varchar(64) PRIMARY KEY, cents bigint NOT NULL CHECK (cents >= 0));
