// Translates one WebAssembly function to JavaScript.
//
// Compilers nest blocks more deeply than the engine can parse. The body is therefore one `switch` in a loop, with a
// case for each branch target. Locals are named `l0`, functions `f0`, globals `g0` and tables `t0`.

import { MEMORY, OperandStack, asArgument, asOperand, changesOf } from "./operand-stack.mjs";
import { COMPARISONS, LOADS, OPERATORS, STORES } from "./operators.mjs";
import { Reader, UnsupportedFeature } from "./reader.mjs";

/**
 * @typedef {import("./sections.mjs").Layout} Layout
 * @typedef {import("./operand-stack.mjs").Operand} Operand
 *
 * @typedef {object} Block
 * @property {"function" | "block" | "loop" | "if"} kind
 * @property {number} height Of the operand stack, below the parameters.
 * @property {number} parameters
 * @property {number} results
 * @property {number} [label] The case that a branch to this block continues at.
 * @property {number} [elseLabel]
 */

/** @type {Record<string, string>} */
const ZEROS = { i32: "0", i64: "0n", f32: "0", f64: "0", anyfunc: "null", externref: "null" };
const LOCAL_GET = 0x20;
const ELSE = 0x05;
const END = 0x0b;
const BLOCK_STARTS = [0x02, 0x03, 0x04];

/** @type {(opcode: number) => string} */
function featureOf(opcode) {
  if (opcode === 0xfd) return "SIMD";
  if (opcode === 0xfe) return "threads";
  if (opcode === 0x12 || opcode === 0x13) return "tail calls";
  return opcode <= 0x0a || opcode === 0x1f ? "exception handling" : `the instruction 0x${opcode.toString(16)}`;
}

/** @type {Map<string, { texts: string[], indexes: number[], isCall: boolean }>} */
const parsedTemplates = new Map();

/** @param {string} template */
function parseTemplate(template) {
  let parsed = parsedTemplates.get(template);
  if (!parsed) {
    const indexes = (template.match(/(?<=\$)\d/g) ?? []).map(Number);
    parsed = { texts: template.split(/\$\d/), indexes, isCall: /^[\w.]+\([^()]*\)$/.test(template) };
    parsedTemplates.set(template, parsed);
  }
  return parsed;
}

class FunctionTranslator {
  #stack = new OperandStack();
  /** @type {Block[]} */
  #blocks = [];
  #labelCount = 0;
  #isReachable = true;
  #layout;
  #reader;

  /**
   * @param {Layout} layout
   * @param {Buffer} body
   */
  constructor(layout, body) {
    this.#layout = layout;
    this.#reader = new Reader(body);
  }

  /** @param {number} index */
  translate(index) {
    const reader = this.#reader;
    const { parameters, results } = this.#layout.types[this.#layout.functions[index]];
    const locals = reader.list(() => Array(reader.unsigned()).fill(ZEROS[reader.valueType()])).flat();
    this.#blocks.push({ kind: "function", height: 0, parameters: 0, results: results.length });
    let skippedBlocks = 0;
    while (!reader.isAtEnd) {
      const first = reader.byte();
      const opcode = first === 0xfc ? 0xfc00 + reader.unsigned() : first;
      const generate = this.#decode(opcode);
      if (this.#isReachable || (skippedBlocks === 0 && (opcode === END || opcode === ELSE))) generate();
      else if (BLOCK_STARTS.includes(opcode)) skippedBlocks++;
      else if (opcode === END) skippedBlocks--;
    }
    const variables = [
      "t",
      ...locals.map((zero, local) => `l${parameters.length + local}=${zero}`),
      ...Array.from({ length: this.#stack.slotCount }, (_, position) => `s${position}`),
    ];
    const code = this.#stack.statements.join("");
    const body = this.#labelCount > 0 ? `for(var c=0;;)switch(c){case 0:${code}}` : code;
    return `function f${index}(${parameters.map((_, local) => `l${local}`)}){var ${variables};${body}}\n`;
  }

  /**
   * Reads an instruction's immediates. The result generates its code, and is not called if that is unreachable.
   * @type {(opcode: number) => () => void}
   */
  #decode(opcode) {
    if (opcode < LOCAL_GET) return this.#decodeControl(opcode);
    const literal = this.#reader.literal(opcode);
    if (literal !== undefined) return () => this.#stack.push(literal, "constant");
    const operator = OPERATORS.get(opcode);
    if (operator) return () => this.#expression(operator);
    const comparison = COMPARISONS.get(opcode);
    if (comparison) return () => this.#expression(comparison, "boolean");
    const access = LOADS.get(opcode) ?? STORES.get(opcode);
    if (!access) return this.#decodeIndexed(opcode);
    this.#reader.unsigned(); // The alignment is only a hint.
    const offset = this.#reader.unsigned();
    return () => this.#accessMemory(access, offset, STORES.has(opcode));
  }

  /** @type {(opcode: number) => () => void} */
  #decodeControl(opcode) {
    const reader = this.#reader;
    switch (opcode) {
      case 0x00: // unreachable
        return () => this.#leave("h.unreachable();");
      case 0x01: // nop
        return () => {};
      case 0x02:
        return this.#begin.bind(this, "block", reader.signed());
      case 0x03:
        return this.#begin.bind(this, "loop", reader.signed());
      case 0x04:
        return this.#begin.bind(this, "if", reader.signed());
      case ELSE:
        return () => this.#beginElse();
      case END:
        return () => this.#end();
      case 0x0c:
        return this.#branch.bind(this, reader.unsigned());
      case 0x0d:
        return this.#branchIf.bind(this, reader.unsigned());
      case 0x0e: {
        const depths = reader.list(() => reader.unsigned());
        return this.#branchTable.bind(this, depths, reader.unsigned());
      }
      case 0x0f: // return
        return () => this.#branch(this.#blocks.length - 1);
      case 0x10: {
        const index = reader.unsigned();
        return () => this.#call(`f${index}`, this.#layout.functions[index], []);
      }
      case 0x11:
        return this.#callIndirect.bind(this, reader.unsigned(), reader.unsigned());
      case 0x1a: // drop
        return () => this.#statement("$0");
      case 0x1b:
      case 0x1c:
        if (opcode === 0x1c) reader.list(() => reader.valueType());
        return () => this.#select();
      default:
        throw new UnsupportedFeature(featureOf(opcode));
    }
  }

  /** @type {(opcode: number) => () => void} The instructions that name a variable, table, memory or segment. */
  #decodeIndexed(opcode) {
    const index = this.#reader.unsigned();
    const second = [0xfc08, 0xfc0a, 0xfc0c, 0xfc0e].includes(opcode) ? this.#reader.unsigned() : 0;
    switch (opcode) {
      case LOCAL_GET:
        return () => this.#stack.push(`l${index}`, "variable");
      case 0x21:
        return () => this.#statement(`l${index}=$0`, `l${index}`);
      case 0x22:
        return () => this.#expression(`l${index}=$0`, "expression", `l${index}`);
      case 0x23:
        return () => this.#expression(`g${index}.raw`);
      case 0x24:
        return () => this.#statement(`g${index}.raw=$0`);
      case 0x25:
        return () => this.#expression(`t${index}.read($0)`);
      case 0x26:
        return () => this.#statement(`t${index}.fill($0,$1,1)`);
      case 0x3f:
        return () => this.#expression("U.length/65536");
      case 0x40:
        return () => this.#expression("x.memory.tryGrow($0>>>0)", "call", MEMORY);
      case 0xd2:
        return () => this.#stack.push(`f${index}`, "constant");
      case 0xfc08:
        return () => this.#statement(`x.memory.copyFrom(x.data[${index}],$0,$1,$2)`);
      case 0xfc09:
        return () => this.#statement(`x.data[${index}]=new Uint8Array()`);
      case 0xfc0a:
        return () => this.#statement("x.memory.copy($0,$1,$2)");
      case 0xfc0b:
        return () => this.#statement("x.memory.fill($0,$1,$2)");
      case 0xfc0c:
        return () => this.#statement(`t${second}.copyFrom(x.elements[${index}],$0,$1,$2)`);
      case 0xfc0d:
        return () => this.#statement(`x.elements[${index}].length=0`);
      case 0xfc0e:
        return () => this.#statement(`t${index}.copyFrom(t${second}.items,$0,$1,$2)`);
      case 0xfc0f:
        return () => this.#expression(`t${index}.tryGrow($0,$1>>>0)`);
      case 0xfc10:
        return () => this.#expression(`t${index}.length`);
      case 0xfc11:
        return () => this.#statement(`t${index}.fill($0,$1,$2)`);
      default:
        throw new UnsupportedFeature(featureOf(opcode));
    }
  }

  /** @type {(template: string, change?: string) => Operand} Takes the template's operands from the stack. */
  #substitute(template, change) {
    const { texts, indexes, isCall } = parseTemplate(template);
    const count = Math.max(-1, ...indexes) + 1;
    // An operand that appears twice must be evaluated once.
    if (indexes.length > count) this.#stack.spill();
    const operands = this.#stack.take(count);
    let code = texts[0];
    indexes.forEach((index, position) => {
      const after = texts[position + 1];
      const isArgument = /[(,[]$|^[\w.]+=$/.test(texts[position]) && /^($|[),\]])/.test(after);
      code += (isArgument ? asArgument : asOperand)(operands[index]) + after;
    });
    const changes = changesOf(operands);
    if (change) changes.push(change);
    return { code, form: isCall ? "call" : "expression", changes };
  }

  /** @type {(template: string, form?: Operand["form"], change?: string) => void} */
  #expression(template, form, change) {
    const result = this.#substitute(template, change);
    this.#stack.push(result.code, form ?? result.form, result.changes);
  }

  /** @type {(template: string, change?: string) => void} */
  #statement(template, change) {
    const { code, changes } = this.#substitute(template, change);
    this.#stack.emit(`${code};`, changes);
  }

  /** @type {(template: string, offset: number, isStore: boolean) => void} */
  #accessMemory(template, offset, isStore) {
    const { operands } = this.#stack;
    const position = operands.length - (isStore ? 2 : 1);
    // JavaScript would read the view before it evaluates an operand that replaces it.
    if (changesOf(operands.slice(position)).includes(MEMORY)) this.#stack.spill();
    if (offset > 0) {
      const address = operands[position];
      operands[position] = { code: `${asOperand(address)}+${offset}`, form: "expression", changes: address.changes };
    }
    if (isStore) this.#statement(template);
    else this.#expression(template);
  }

  /** Pops an operand that JavaScript will evaluate before it uses those below. */
  #popSelector() {
    const selector = this.#stack.pop();
    this.#stack.spill(selector.changes);
    return selector;
  }

  #select() {
    const { code, changes } = this.#popSelector();
    const [first, second] = this.#stack.take(2);
    this.#stack.push(`(${code})?${first.code}:${second.code}`, "expression", changes);
  }

  /** @type {(callee: string, type: number, calleeChanges: string[]) => void} */
  #call(callee, type, calleeChanges) {
    const stack = this.#stack;
    const { parameters, results } = this.#layout.types[type];
    const operands = stack.take(parameters.length);
    const code = `${callee}(${operands.map(asArgument)})`;
    const changes = [MEMORY, ...calleeChanges, ...changesOf(operands)];
    if (results.length === 1) return stack.push(code, "call", changes);
    const height = stack.operands.length;
    const slots = results.map((_, index) => stack.slot(height + index));
    stack.emit(slots.length > 0 ? `[${slots}]=${code};` : `${code};`, changes);
    stack.reset(height, slots.length);
  }

  /** @type {(type: number, table: number) => void} */
  #callIndirect(type, table) {
    const index = this.#popSelector();
    const matches = `(t=t${table}.items[${asArgument(index)}])?.signature==="${this.#layout.types[type].signature}"`;
    this.#call(`(${matches}?t:h.badCall)`, type, index.changes);
  }

  /** @type {(kind: Block["kind"], blockType: bigint) => void} A negative type is empty (-64) or a value's type. */
  #begin(kind, blockType) {
    const stack = this.#stack;
    const type = blockType >= 0n ? this.#layout.types[Number(blockType)] : undefined;
    const parameters = type?.parameters.length ?? 0;
    const results = type?.results.length ?? (blockType === -64n ? 0 : 1);
    const condition = kind === "if" ? stack.pop() : undefined;
    stack.spillAll();
    /** @type {Block} */
    const block = { kind, height: stack.operands.length - parameters, parameters, results };
    this.#blocks.push(block);
    if (kind === "loop") {
      block.label = ++this.#labelCount;
      stack.emit(`case ${block.label}:`);
    } else if (condition) {
      block.elseLabel = ++this.#labelCount;
      stack.emit(`if(!(${condition.code})){c=${block.elseLabel};continue}`);
    }
  }

  #beginElse() {
    if (this.#isReachable) this.#branch(0);
    const block = this.#blocks[this.#blocks.length - 1];
    this.#stack.reset(block.height, block.parameters);
    this.#stack.emit(`case ${block.elseLabel}:`);
    block.elseLabel = undefined;
    this.#isReachable = true;
  }

  #end() {
    if (this.#isReachable && this.#blocks.length === 1) this.#branch(0);
    if (this.#isReachable) this.#stack.spillAll();
    const block = /** @type {Block} */ (this.#blocks.pop());
    this.#stack.reset(block.height, block.results);
    if (block.kind === "loop") return;
    for (const label of [block.label, block.elseLabel].filter(Boolean)) {
      this.#stack.emit(`case ${label}:`);
      this.#isReachable = true;
    }
  }

  /** @type {(depth: number) => string} The stack must be spilled. */
  #jumpTo(depth) {
    const { operands } = this.#stack;
    const block = this.#blocks[this.#blocks.length - 1 - depth];
    const count = block.kind === "loop" ? block.parameters : block.results;
    const values = operands.slice(operands.length - count).map(asArgument);
    if (block.kind === "function") return count > 1 ? `return[${values}]` : `return ${values}`;
    block.label ??= ++this.#labelCount;
    const moves = values.map((value, index) => `${this.#stack.slot(block.height + index)}=${value};`);
    return `${moves.join("")}c=${block.label};continue`;
  }

  /** @param {string} code */
  #leave(code) {
    this.#stack.emit(code);
    this.#isReachable = false;
  }

  /** @param {number} depth */
  #branch(depth) {
    this.#stack.spill();
    this.#leave(`${this.#jumpTo(depth)};`);
  }

  /** @param {number} depth */
  #branchIf(depth) {
    const condition = this.#popSelector();
    this.#stack.emit(`if(${condition.code}){${this.#jumpTo(depth)}}`);
  }

  /** @type {(depths: number[], fallback: number) => void} */
  #branchTable(depths, fallback) {
    const selector = this.#popSelector();
    const labels = new Map([[fallback, "default:"]]);
    depths.forEach((depth, index) => labels.set(depth, `${labels.get(depth) ?? ""}case ${index}:`));
    const cases = [...labels].map(([depth, label]) => `${label}${this.#jumpTo(depth)};`);
    this.#leave(`switch(${asArgument(selector)}){${cases.join("")}}`);
  }
}

/** @type {(layout: Layout, index: number, body: Buffer) => string} */
export const translateFunction = (layout, index, body) => new FunctionTranslator(layout, body).translate(index);
