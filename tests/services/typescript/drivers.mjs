// Each driver as an application uses it: its adapter, a transaction of its own, and a statement in a transaction.

import { postgresql, sqlite } from "@sprag/client/service";

async function openPool(url) {
  const { default: pg } = await import("pg");
  return new pg.Pool({ connectionString: url, max: 20 });
}

/** A transaction on a connection whose driver has no asynchronous ones. */
async function transactManually(execute, body) {
  await execute("BEGIN");
  try {
    await body();
    await execute("COMMIT");
  } catch (error) {
    await execute("ROLLBACK");
    throw error;
  }
}

async function describeKysely(db, database) {
  const { sql } = await import("kysely");
  return {
    database,
    handle: db,
    close: () => db.destroy(),
    transact: (body) => db.transaction().execute(body),
    execute: (tx, statement) => sql.raw(statement).execute(tx),
  };
}

function describePrisma(client, database) {
  return {
    database,
    handle: client,
    close: () => client.$disconnect(),
    transact: (body) => client.$transaction(body),
    execute: (tx, statement) => tx.$executeRawUnsafe(statement),
  };
}

// Tests hold a job for longer than Prisma's default of 5 s, and queue jobs for fewer connections than they need.
const transactionOptions = { timeout: 600_000, maxWait: 600_000 };

const POSTGRESQL = {
  async pg(url, options) {
    const pool = await openPool(url);
    return {
      database: postgresql.pg(pool, options),
      handle: pool,
      close: () => pool.end(),
      async transact(body) {
        const client = await pool.connect();
        await transactManually(
          (statement) => client.query(statement),
          () => body(client),
        ).finally(() => client.release());
      },
      execute: (client, statement) => client.query(statement),
    };
  },
  async drizzle(url, options) {
    const { drizzle } = await import("drizzle-orm/node-postgres");
    const db = drizzle(await openPool(url));
    return {
      database: postgresql.drizzle(db, options),
      handle: db,
      close: () => db.$client.end(),
      transact: (body) => db.transaction(body),
      execute: (tx, statement) => tx.execute(statement),
    };
  },
  async kysely(url, options) {
    const { Kysely, ParseJSONResultsPlugin, PostgresDialect } = await import("kysely");
    const pool = await openPool(url);
    const db = new Kysely({ dialect: new PostgresDialect({ pool }), plugins: [new ParseJSONResultsPlugin()] });
    return describeKysely(db, postgresql.kysely(db, pool, options));
  },
  async prisma(url, options) {
    const { PrismaPg } = await import("@prisma/adapter-pg");
    const { PrismaClient } = await import("./generated/postgresql/index.js");
    const adapter = new PrismaPg({ connectionString: url, max: 20 });
    const client = new PrismaClient({ adapter, transactionOptions });
    return describePrisma(client, postgresql.prisma(client, options));
  },
  // As in the library's README.
  async sequelize(url, options) {
    const { QueryTypes, Sequelize } = await import("sequelize");
    const sequelize = new Sequelize(url, { logging: false, pool: { max: 20 } });
    const runStatement = (sql, bind, transaction) =>
      sequelize.query(sql, { bind, transaction, type: QueryTypes.SELECT, useMaster: true });
    return {
      database: postgresql.custom(runStatement, options),
      canOnlyJoin: true,
      handle: sequelize,
      close: () => sequelize.close(),
      transact: (body) => sequelize.transaction(body),
      execute: (transaction, statement) => sequelize.query(statement, { transaction }),
    };
  },
  async custom(url, options) {
    const driver = await POSTGRESQL.pg(url);
    const runStatement = async (sql, parameters, client = driver.handle) => (await client.query(sql, parameters)).rows;
    return { ...driver, database: postgresql.custom(runStatement, options), canOnlyJoin: true };
  },
};

/** For better-sqlite3, bare or wrapped. Each transaction of the application has a connection of its own. */
async function describeSynchronous(path, adapter, options, wrap, execute) {
  const { default: Sqlite } = await import("better-sqlite3");
  const open = () => wrap(new Sqlite(path));
  return {
    database: adapter(open, options),
    handle: open(),
    async transact(body) {
      const connection = new Sqlite(path);
      try {
        connection.exec("BEGIN");
        await body(wrap(connection));
        connection.exec("COMMIT");
      } finally {
        connection.close();
      }
    },
    execute,
  };
}

const SQLITE = {
  // The bare driver of this dialect.
  pg(path, options) {
    const execute = (db, statement) => db.exec(statement);
    return describeSynchronous(path, sqlite.betterSqlite3, options, (db) => db, execute);
  },
  async drizzle(path, options) {
    const { drizzle } = await import("drizzle-orm/better-sqlite3");
    return describeSynchronous(path, sqlite.drizzle, options, drizzle, (db, statement) => db.run(statement));
  },
  async kysely(path, options) {
    const { default: Sqlite } = await import("better-sqlite3");
    const { Kysely, SqliteDialect } = await import("kysely");
    const db = new Kysely({ dialect: new SqliteDialect({ database: new Sqlite(path) }) });
    return describeKysely(db, sqlite.kysely(db, options));
  },
  async prisma(path, options) {
    const { PrismaBetterSqlite3 } = await import("@prisma/adapter-better-sqlite3");
    const { PrismaClient } = await import("./generated/sqlite/index.js");
    const open = () => new PrismaClient({ adapter: new PrismaBetterSqlite3({ url: path }), transactionOptions });
    return describePrisma(open(), sqlite.prisma(open, options));
  },
  async custom(path, options) {
    const driver = await SQLITE.pg(path);
    function runStatement(sql, parameters, db = driver.handle) {
      const statement = db.prepare(sql);
      if (statement.reader) return statement.all(parameters);
      statement.run(parameters);
      return [];
    }
    return { ...driver, database: sqlite.custom(runStatement, options), canOnlyJoin: true };
  },
};

export function openDriver(name, url, options) {
  return url.startsWith("sqlite:")
    ? SQLITE[name](url.slice("sqlite:".length), options)
    : POSTGRESQL[name](url, options);
}
