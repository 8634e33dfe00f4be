// A Prisma client instantiates its query compiler and parses the schema on first use, which every message would repeat.
// A top-level client therefore connects before the snapshot is taken. With `pg`, that only creates an empty pool.

const host = Reflect.get(globalThis, Symbol.for("sprag.host"));
const { warmUps } = Reflect.get(globalThis, Symbol.for("sprag.runtime"));

/** @type {(PrismaClient: any) => unknown} */
export const withWarmUp = (PrismaClient) =>
  new Proxy(PrismaClient, {
    construct(target, values, subclass) {
      const client = /** @type {any} */ (Reflect.construct(target, values, subclass));
      const usesPg = values[0]?.adapter?.adapterName === "@prisma/adapter-pg";
      if (host.isLoading && usesPg) warmUps.push(() => target.prototype.$connect.call(client));
      return client;
    },
  });
