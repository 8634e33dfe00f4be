// Prisma's adapter sends times without an offset and ignores the offset of results, so its connections must use UTC.

/** @type {WeakSet<object>} */
const poolOptions = new WeakSet();

/** @type {(options: any) => boolean} Takes a client's argument. */
export const needsUtc = (options) => poolOptions.has(options);

/**
 * The build calls this with the class `PrismaPg`.
 * @param {{ prototype: { connect(): Promise<{ underlyingDriver(): { options: object } }> } }} AdapterFactory
 */
export function adaptPrisma({ prototype }) {
  const { connect } = prototype;
  prototype.connect = async function () {
    const adapter = await connect.call(this);
    poolOptions.add(adapter.underlyingDriver().options);
    return adapter;
  };
}
