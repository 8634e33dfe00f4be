// Corrects how the engine's Headers treat a repeated name. It keeps the values as separate entries, which it can
// reorder or fail to remove, and it joins cookies with a comma. They are therefore combined before it sees them.

const { append, delete: remove, entries, get, getSetCookie, has, set } = Headers.prototype;
const SET_COOKIE = "set-cookie";

/** @type {WeakMap<Headers, string[]>} Set-Cookie values cannot be combined, so this keeps their order. */
const setCookies = new WeakMap();

/** @type {(value: unknown) => string} */
const trim = (value) => `${value}`.replace(/^[\t\n\r ]+|[\t\n\r ]+$/g, "");

/** @type {(name: unknown) => string} */
const lower = (name) => `${name}`.toLowerCase();

/** @type {(name: string, first: unknown, second: unknown) => string} */
const join = (name, first, second) => trim(first) + (name === "cookie" ? "; " : ", ") + trim(second);

/** @type {(init: any) => any[]} Keeps an invalid entry, which the engine then rejects. */
function combine(init) {
  const fields = [];
  /** @type {Map<string, unknown[]>} */
  const byName = new Map();
  for (const entry of init[Symbol.iterator] ? init : Object.entries(init)) {
    const field = Object(entry) === entry ? [...entry] : [];
    if (field.length !== 2) return [field];
    const name = lower(field[0]);
    const earlier = name !== SET_COOKIE && byName.get(name);
    if (earlier) {
      earlier[1] = join(name, earlier[1], field[1]);
    } else {
      byName.set(name, field);
      fields.push(field);
    }
  }
  return fields;
}

/** @type {(init: unknown, create: (init: unknown) => any) => any} `create` returns Headers or their owner. */
function withFields(init, create) {
  if (Object(init) !== init) return create(init);
  const fields = combine(init);
  const created = create(fields);
  const cookies = fields.filter(([name]) => lower(name) === SET_COOKIE).map(([, value]) => trim(value));
  const headers = cookies.length > 0 && (created instanceof Headers ? created : created.headers);
  if (headers && has.call(headers, SET_COOKIE)) setCookies.set(headers, cookies);
  return created;
}

/** @type {(values: any[], create: (values: unknown[]) => unknown) => any} The second value has the options. */
function withOptions(values, create) {
  const [first, options] = values;
  return withFields(options?.headers, (headers) => {
    if (headers === undefined) return create(values);
    // A copy would lose inherited options, such as those of a Request.
    return create([first, new Proxy({}, { get: (_, key) => (key === "headers" ? headers : options[key]) })]);
  });
}

/** @type {(name: string, wrap: typeof withOptions) => void} */
function wrapConstructor(name, wrap) {
  const type = new Proxy(Reflect.get(globalThis, name), {
    construct: (target, values, subclass) => wrap(values, (given) => Reflect.construct(target, given, subclass)),
  });
  Object.defineProperty(type.prototype, "constructor", { value: type });
  Reflect.set(globalThis, name, type);
}

Response.json = new Proxy(Response.json, {
  apply: (target, owner, values) => withOptions(values, (given) => Reflect.apply(target, owner, given)),
});
wrapConstructor("Headers", ([init], create) =>
  withFields(init, (fields) => create(fields === undefined ? [] : [fields])),
);
wrapConstructor("Request", withOptions);
wrapConstructor("Response", withOptions);

/** @type {(this: Headers) => any} */
function orderedEntries() {
  const cookies = setCookies.get(this)?.values();
  if (!cookies) return entries.call(this);
  const fields = [...entries.call(this)];
  return fields.map(([name, value]) => [name, name === SET_COOKIE ? cookies.next().value : value]).values();
}

Object.assign(Headers.prototype, {
  entries: orderedEntries,
  [Symbol.iterator]: orderedEntries,
  /** @type {(this: Headers) => Iterator<string>} */
  values() {
    return Array.from(this, ([, value]) => value).values();
  },
  /** @type {Headers["forEach"]} */
  forEach(callback, thisArgument) {
    const headers = /** @type {Headers} */ (/** @type {unknown} */ (this));
    for (const [name, value] of headers) callback.call(thisArgument, value, name, headers);
  },
  /** @type {(this: Headers) => string[]} */
  getSetCookie() {
    return setCookies.get(this)?.slice() ?? getSetCookie.call(this);
  },
  /** @type {(this: Headers, ...values: [string]) => string | null} */
  get(...values) {
    const cookies = setCookies.get(this);
    return cookies && lower(values[0]) === SET_COOKIE ? cookies.join(", ") : get.apply(this, values);
  },
  /** @type {(this: Headers, ...values: [string, string]) => void} */
  append(...values) {
    const name = lower(values[0]);
    const cookie = name === "cookie" && values.length > 1 ? get.call(this, name) : null;
    if (cookie !== null) return set.call(this, name, join(name, cookie, values[1]));
    const earlier = name === SET_COOKIE && this.getSetCookie();
    append.apply(this, values);
    if (earlier && has.call(this, name)) setCookies.set(this, [...earlier, trim(values[1])]);
  },
  /** @type {(this: Headers, ...values: [string]) => void} */
  delete(...values) {
    do remove.apply(this, values);
    while (has.apply(this, values));
    if (lower(values[0]) === SET_COOKIE) setCookies.delete(this);
  },
  /** @type {(this: Headers, ...values: [string, string]) => void} */
  set(...values) {
    // The first call checks the arguments.
    set.apply(this, values);
    if (lower(values[0]) !== SET_COOKIE) return;
    this.delete(SET_COOKIE);
    set.apply(this, values);
  },
});
