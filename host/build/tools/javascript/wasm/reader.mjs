// Reads the values of WebAssembly's binary format. Node.js has validated the module already.

/** @type {Record<number, string>} Named as in the JavaScript API. */
const VALUE_TYPES = { 0x7f: "i32", 0x7e: "i64", 0x7d: "f32", 0x7c: "f64", 0x70: "anyfunc", 0x6f: "externref" };

/** A valid module that cannot be translated. */
export class UnsupportedFeature extends Error {
  /** @param {string} feature */
  constructor(feature) {
    super(`it uses ${feature}`);
  }
}

export class Reader {
  position = 0;

  /** @param {Buffer} bytes */
  constructor(bytes) {
    this.bytes = bytes;
  }

  get isAtEnd() {
    return this.position >= this.bytes.length;
  }

  byte() {
    return this.bytes[this.position++];
  }

  unsigned() {
    let value = 0;
    for (let factor = 1; ; factor *= 128) {
      const byte = this.byte();
      value += (byte & 127) * factor;
      if (byte < 128) return value;
    }
  }

  signed() {
    let value = 0n;
    for (let shift = 0; ; shift += 7) {
      const byte = this.byte();
      value |= BigInt(byte & 127) << BigInt(shift);
      if (byte < 128) return BigInt.asIntN(shift + 7, value);
    }
  }

  /** Without a length, it reads the length first. */
  slice(length = this.unsigned()) {
    this.position += length;
    return this.bytes.subarray(this.position - length, this.position);
  }

  /** @type {<T>(read: () => T) => T[]} */
  list(read) {
    return Array.from({ length: this.unsigned() }, read);
  }

  valueType(code = this.byte()) {
    if (code in VALUE_TYPES) return VALUE_TYPES[code];
    throw new UnsupportedFeature(code === 0x7b ? "SIMD" : "typed references");
  }

  /** @type {(opcode: number) => string | undefined} The JavaScript literal of a constant instruction. */
  literal(opcode) {
    if (opcode === 0x41) return `${this.signed()}`;
    if (opcode === 0x42) return `${BigInt.asUintN(64, this.signed())}n`;
    if (opcode === 0xd0) {
      this.valueType();
      return "null";
    }
    if (opcode !== 0x43 && opcode !== 0x44) return undefined;
    const value = opcode === 0x43 ? this.slice(4).readFloatLE() : this.slice(8).readDoubleLE();
    return Object.is(value, -0) ? "-0" : `${value}`;
  }
}
