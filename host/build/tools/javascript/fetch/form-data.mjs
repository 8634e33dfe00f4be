// The engine's FormData.set keeps the later values of a repeated name, and stores a new value without converting it.

const { append, delete: remove } = FormData.prototype;

Object.assign(FormData.prototype, {
  /** @type {(this: FormData, ...values: [string, any, string?]) => void} */
  set(...values) {
    const converted = new FormData();
    append.apply(converted, values);
    const [[name, value]] = converted;
    if (!this.has(name)) return Reflect.apply(append, this, [name, value]);
    // The new value takes the place of the first, and the engine can only append.
    const entries = [...this];
    const first = entries.findIndex(([key]) => key === name);
    for (const key of new Set(entries.map(([key]) => key))) remove.call(this, key);
    for (const [index, entry] of entries.entries()) {
      if (index === first) Reflect.apply(append, this, [name, value]);
      else if (entry[0] !== name) Reflect.apply(append, this, entry);
    }
  },
});
