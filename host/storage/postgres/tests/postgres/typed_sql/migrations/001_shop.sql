CREATE TABLE customers (
    id UUID PRIMARY KEY,
    name VARCHAR(10) NOT NULL UNIQUE,
    balance NUMERIC(12,2) NOT NULL DEFAULT 0 CHECK (balance >= 0),
    tags TEXT[] NOT NULL DEFAULT '{}',
    "signUp" TIMESTAMPTZ NOT NULL DEFAULT '2026-01-31 23:00:00',
    isActive BOOLEAN DEFAULT 'true'
);

CREATE TABLE orders (
    id BIGSERIAL PRIMARY KEY,
    customer UUID REFERENCES customers (id) ON DELETE CASCADE,
    total NUMERIC(12,2),
    quantity INTEGER,
    gift BOOLEAN,
    due DATE,
    created_at TIMESTAMP WITH TIME ZONE,
    details JSONB
);

CREATE TABLE samples (
    id INTEGER PRIMARY KEY,
    small SMALLINT,
    big BIGINT,
    wide NUMERIC(30,10),
    free NUMERIC,
    single REAL,
    wave DOUBLE PRECISION,
    code CHAR(4),
    data BYTEA,
    local TIMESTAMP(3),
    raw JSON,
    counts INTEGER[],
    prices NUMERIC[],
    ids UUID[],
    flags BOOLEAN[],
    days DATE[],
    times TIMESTAMPTZ[],
    blobs BYTEA[],
    stamped TIMESTAMPTZ DEFAULT CURRENT_TIMESTAMP
);

CREATE VIEW revenue (name, total, latest, has_gift) AS
SELECT c.name, SUM(o.total), MAX(o.created_at), COUNT(*) FILTER (WHERE o.gift) > 0
FROM customers c JOIN orders o ON o.customer = c.id
GROUP BY c.name;

CREATE TABLE "Authors" (
    id SERIAL PRIMARY KEY,
    "fullName" VARCHAR(8) NOT NULL UNIQUE,
    active BOOLEAN NOT NULL DEFAULT TRUE,
    rate NUMERIC(5,2) DEFAULT 1.005,
    born DATE,
    seen TIMESTAMPTZ
);

CREATE TABLE posts (
    slug TEXT PRIMARY KEY,
    author INTEGER REFERENCES "Authors" (id),
    views INTEGER NOT NULL DEFAULT 0,
    price NUMERIC(8,2),
    meta JSONB DEFAULT '{"b":1,"a":[1,2]}',
    created TIMESTAMPTZ NOT NULL DEFAULT CURRENT_TIMESTAMP,
    day DATE DEFAULT CURRENT_TIMESTAMP,
    token UUID
);

CREATE TABLE events (
    id UUID PRIMARY KEY DEFAULT (gen_random_uuid()),
    at TIMESTAMPTZ NOT NULL DEFAULT (now()),
    note TEXT
);

INSERT INTO "Authors" (id, "fullName", active, rate, born, seen) VALUES
    (-3, 'ann', 'true', 10.5, '1990-01-02', '2026-01-01 12:00:00+02'),
    (-2, 'ben', FALSE, 9, NULL, '2026-01-01T10:30:00Z'),
    (-1, 'cy', 't', NULL, '1985-06-07', NULL);

INSERT INTO posts (slug, author, views, price, created, day) VALUES
    ('a', -3, 5, 10.10, '2026-01-01', '2026-01-01'),
    ('b', -3, 9, 9.5, '2026-01-03 06:00:00.5', '2026-01-03'),
    ('c', -2, 9, NULL, '2026-01-02', NULL);

CREATE TABLE "Team" (
    "id" INTEGER NOT NULL,
    "shortName" TEXT NOT NULL,
    "plan" TEXT NOT NULL DEFAULT 'FREE',
    "seats" INTEGER CHECK ("seats" >= 0),
    "opens" TIME,
    "data" JSONB,
    CONSTRAINT "Team_pk" PRIMARY KEY ("id")
);
CREATE UNIQUE INDEX "Team_shortName_key" ON "Team"("shortName");

CREATE TABLE members (
    id INTEGER PRIMARY KEY,
    "teamId" INTEGER REFERENCES "Team" ON DELETE RESTRICT,
    mentor INTEGER,
    email VARCHAR(100) NOT NULL,
    level INTEGER CONSTRAINT Known_Level CHECK (level < 10),
    a_number_with_a_name_that_is_too_long_for_its_constraint INTEGER UNIQUE,
    UNIQUE ("teamId", level),
    CHECK (id <> mentor),
    CHECK (id + level < 1000),
    CONSTRAINT has_mentor FOREIGN KEY (mentor) REFERENCES members (id)
);
CREATE UNIQUE INDEX one_address ON members (lower(email));

CREATE TABLE tickets (id BIGSERIAL PRIMARY KEY, position SMALLSERIAL, code TEXT UNIQUE);
