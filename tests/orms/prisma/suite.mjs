import { PrismaPg } from "@prisma/adapter-pg";
import { PrismaClient as LegacyClient } from "@prisma/client";

import { Prisma, PrismaClient } from "./generated/node/client.js";
import { PrismaClient as WorkerClient } from "./generated/worker/client.js";

const connectionString = process.env.DATABASE_URL;
// A busy machine must not expire a transaction.
const transactionOptions = { maxWait: 120_000, timeout: 120_000 };
const create = (Client) => new Client({ adapter: new PrismaPg({ connectionString }), transactionOptions });

export const prisma = create(PrismaClient);
const legacy = create(LegacyClient);
// Node.js cannot import this client's .wasm file.
const worker = connectionString ? prisma : create(WorkerClient);

const BY_ID = { orderBy: { id: "asc" } };

const credit = (db, id, increment) => db.customer.update({ where: { id }, data: { balance: { increment } } });
const duplicate = (db) => db.customer.create({ data: { id: 9, email: "a@example.com" } });

/** Prisma's messages quote the calling file, so only the other fields are compared. */
const outcome = (promise) =>
  promise.catch(({ name, code, meta, message }) => (name.startsWith("Prisma") ? { name, code, meta } : message));

/** Keeps the types that JSON would lose. */
const withTypes = (row) =>
  Object.entries(row).map(([name, value]) => [
    name,
    Object.prototype.toString.call(value),
    typeof value === "bigint" ? `${value}` : value,
  ]);

const exercise = async (db) => [
  await db.$transaction((tx) => credit(tx, 1, 5)),
  await outcome(db.$transaction([credit(db, 2, 5), duplicate(db)])),
  await db.customer.findMany({ ...BY_ID, include: { orders: BY_ID } }),
  (await db.$queryRaw`SELECT ${{ a: 1 }}::jsonb AS data, ${Uint8Array.of(0, 255)}::bytea AS bytes`).map(withTypes),
];

export const cases = {
  write: () => prisma.$transaction((tx) => credit(tx, 1, 10)),

  relations: async () => [
    await prisma.customer.findMany({ ...BY_ID, include: { orders: BY_ID, tags: true, _count: true } }),
    await prisma.customer.findMany({ where: { orders: { some: { status: "paid", total: { gt: "20.5" } } } } }),
    await prisma.order.findUnique({ where: { id: 3 } }).customer(),
    // Prisma combines these into one statement.
    await Promise.all([1, 2, 7].map((id) => prisma.customer.findUnique({ where: { id } }))),
  ],

  aggregates: async () => [
    await prisma.order.groupBy({ by: "status", _sum: { total: true }, _count: true, orderBy: { status: "asc" } }),
    await prisma.order.findMany({ ...BY_ID, cursor: { id: 1 }, skip: 1, take: 1 }),
  ],

  async nestedWrites() {
    const orders = { create: [{ total: "1.10" }, { total: 2, status: "paid" }] };
    const tags = { connectOrCreate: ["early", "größer 🎉"].map((name) => ({ where: { name }, create: { name } })) };
    return [
      await prisma.customer.create({ data: { email: "d@example.com", orders, tags }, include: { orders: BY_ID } }),
      await prisma.customer.update({ where: { id: 1 }, data: { orders: { deleteMany: {} }, tags: { set: [] } } }),
      await prisma.customer.upsert({ where: { id: 2 }, create: { id: 2, email: "e" }, update: { balance: 1 } }),
      await prisma.tag.createManyAndReturn({ data: [{ name: "early" }, { name: "late" }], skipDuplicates: true }),
    ];
  },

  failedNestedWrite: () =>
    outcome(prisma.customer.create({ data: { email: "d@example.com", orders: { create: { id: 1, total: 1 } } } })),

  async values() {
    const data = {
      id: "one",
      token: "3f2b8c1e-6d4a-4f7b-9a3e-1c2d3e4f5a6b",
      changed: new Date("2030-07-01T02:03:04.567Z"),
      day: new Date("2030-02-28"),
      big: -(2n ** 63n) + 1n,
      ratio: 0.1 + 0.2,
      flag: false,
      bytes: Uint8Array.of(0, 92, 255),
      data: { list: [1.5, null, "é"] },
      words: ["a,b", '"', "NULL"],
    };
    await prisma.sample.create({ data });
    return withTypes(await prisma.sample.findFirst({ where: { data: { path: ["list", "0"], equals: 1.5 } } }));
  },

  async times() {
    const changed = new Date("2030-03-04T01:02:03.456Z");
    const data = { id: "one", token: "3f2b8c1e-6d4a-4f7b-9a3e-1c2d3e4f5a6b", changed, day: new Date("2030-03-04") };
    return [
      await prisma.sample.create({ data, select: { changed: true, day: true } }),
      await prisma.$transaction((tx) => tx.$queryRaw`SELECT extract(epoch FROM changed) AS seconds FROM "Sample"`),
      await legacy.$queryRaw`SELECT '2030-03-04 01:02:03.456+00'::timestamptz AS instant, 1234.5000000001 AS price`,
    ];
  },

  tooManyRows: async () => (await prisma.$queryRaw`SELECT generate_series(1, 10001)`).length,

  async generatedValues() {
    const [first, second] = await prisma.sample.createManyAndReturn({ data: [{}, {}] });
    await prisma.sample.deleteMany();
    return [first.id.length, first.id === second.id, first.token === second.token, first.changed > new Date("2025")];
  },

  interactiveTransaction: () =>
    prisma.$transaction(
      async (tx) => {
        const [{ balance }] = await tx.$queryRaw`SELECT balance FROM "Customer" WHERE id = ${1} FOR UPDATE`;
        return [await credit(tx, 1, -balance), await credit(tx, 2, balance)];
      },
      { isolationLevel: "ReadCommitted" },
    ),

  async failedTransactions() {
    await credit(prisma, 1, 1);
    const throwing = async (tx) => {
      await credit(tx, 1, 10);
      throw new Error("declined");
    };
    const continuing = async (tx) => [await credit(tx, 1, 20), await outcome(duplicate(tx)), await credit(tx, 1, 40)];
    return [
      await outcome(prisma.$transaction(throwing)),
      await outcome(prisma.$transaction(continuing)),
      await outcome(prisma.$transaction([credit(prisma, 1, 80), duplicate(prisma)])),
      await credit(prisma, 1, 2),
    ];
  },

  nestedTransaction: () =>
    prisma.$transaction(async (tx) => [
      await credit(tx, 1, 1),
      await outcome(tx.$transaction(async (inner) => [await credit(inner, 1, 10), await duplicate(inner)])),
      await tx.$transaction((inner) => credit(inner, 1, 100)),
    ]),

  overlappingTransactions() {
    const creditTwice = async (tx, id) => {
      await credit(tx, id, 1);
      await credit(tx, id, 10);
      if (id === 2) throw new Error("declined");
      return id;
    };
    const transactions = [1, 2, 3].map((id) => outcome(prisma.$transaction((tx) => creditTwice(tx, id))));
    return Promise.all([...transactions, prisma.tag.create({ data: { name: "outside" } })]);
  },

  async otherSchema() {
    const url = `${connectionString ?? "postgres://replica.invalid/prisma"}?schema=archive&connection_limit=1`;
    const client = new PrismaClient({ adapter: new PrismaPg({ connectionString: url }, { schema: "archive" }) });
    const tags = await client.tag.findMany();
    await client.$disconnect();
    return [tags, await prisma.tag.findMany()];
  },

  serializable: () => prisma.$transaction((tx) => credit(tx, 1, 10), { isolationLevel: "Serializable" }),

  async rawQueries() {
    const ids = Prisma.join([1, 3]);
    const rows = await prisma.$queryRaw`SELECT count(*), sum(total), array_agg(id) FROM orders WHERE id IN (${ids})`;
    return [
      rows.map(withTypes),
      await prisma.$executeRaw`UPDATE "Customer" SET email = ${"'; --"} WHERE id = ${3}`,
      await prisma.$queryRawUnsafe("SELECT $1::timestamptz AS at, $2::jsonb AS data", new Date(0), { a: [1] }),
      await prisma.$transaction([
        prisma.$executeRaw`SELECT set_config('app.tenant', ${"north"}, true), pg_advisory_xact_lock(${7})`,
        prisma.$queryRaw`SELECT current_setting('app.tenant') AS tenant`,
      ]),
    ];
  },

  errorCodes: async () => [
    await outcome(duplicate(prisma)),
    await outcome(prisma.customer.create({ data: { id: 9, email: "x".repeat(31) } })),
    await outcome(prisma.order.create({ data: { id: 9, customerId: 9, total: 1 } })),
    await outcome(credit(prisma, 9, 1)),
    await outcome(credit(prisma, 1, 2 ** 31 - 1)),
    await outcome(prisma.$queryRaw`SELECT missing FROM orders`),
    await outcome(prisma.customer.findMany({ where: { missing: 1 } })),
  ],

  extension() {
    const domain = { needs: { email: true }, compute: ({ email }) => email.split("@")[1] };
    return prisma.$extends({ result: { customer: { domain } } }).customer.findFirst(BY_ID);
  },

  async clientPerJob() {
    const client = create(PrismaClient);
    const customer = await credit(client, 1, 1);
    await client.$disconnect();
    return customer;
  },

  legacyClient: () => exercise(legacy),
  workerClient: () => exercise(worker),
};
