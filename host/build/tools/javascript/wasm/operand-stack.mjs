// Turns WebAssembly's operand stack into JavaScript expressions.
//
// An operand stays an unevaluated expression for as long as possible, because JavaScript also evaluates from left to
// right. Before a statement, the operands are spilled: each is assigned to the variable of its position, such as `s0`.

/**
 * @typedef {object} Operand
 * @property {string} code
 * @property {"constant" | "variable" | "call" | "expression" | "boolean"} form
 * @property {string[]} changes The locals that it assigns, and MEMORY if it can replace the memory's views.
 */

export const MEMORY = "memory";
/** The engine's parser is recursive and has little stack, so a longer expression is spilled. */
const MAX_EXPRESSION_LENGTH = 200;

/** @type {(operand: Operand) => string} */
export const asArgument = ({ code, form }) => (form === "boolean" ? `+(${code})` : code);

/** @type {(operand: Operand) => string} */
export function asOperand(operand) {
  const needsParentheses = operand.form === "expression" || operand.form === "boolean" || operand.code[0] === "-";
  return needsParentheses ? `(${asArgument(operand)})` : operand.code;
}

/** @type {(operands: Operand[]) => string[]} */
export function changesOf(operands) {
  const changes = [];
  for (const operand of operands) for (const name of operand.changes) changes.push(name);
  return changes;
}

export class OperandStack {
  /** @type {Operand[]} */
  operands = [];
  /** @type {string[]} */
  statements = [];
  slotCount = 0;

  /** @type {(position: number) => string} */
  slot(position) {
    this.slotCount = Math.max(this.slotCount, position + 1);
    return `s${position}`;
  }

  /** @type {(code: string, form: Operand["form"], changes?: string[]) => void} */
  push(code, form, changes = []) {
    this.operands.push({ code, form, changes });
    if (code.length > MAX_EXPRESSION_LENGTH) this.spill();
  }

  /** @type {(count: number) => Operand[]} */
  take(count) {
    return this.operands.splice(this.operands.length - count);
  }

  pop() {
    return /** @type {Operand} */ (this.operands.pop());
  }

  /** @type {(height: number, count: number) => void} Continues with `count` spilled operands above `height`. */
  reset(height, count) {
    this.operands.length = height;
    for (let index = 0; index < count; index++) this.push(this.slot(height + index), "variable");
  }

  /** @type {(laterChanges?: string[]) => void} Leaves only constants, and variables that keep their values. */
  spill(laterChanges = []) {
    if (this.operands.length === 0) return;
    const changes = [...changesOf(this.operands), ...laterChanges];
    this.operands.forEach(({ code, form }, position) => {
      if (form !== "constant" && (form !== "variable" || changes.includes(code))) this.#assignSlot(position);
    });
  }

  spillAll() {
    this.operands.forEach((_, position) => this.#assignSlot(position));
  }

  /** @type {(code: string, changes?: string[]) => void} */
  emit(code, changes) {
    this.spill(changes);
    this.statements.push(code);
  }

  /** @param {number} position */
  #assignSlot(position) {
    const code = this.slot(position);
    if (this.operands[position].code !== code) this.statements.push(`${code}=${asArgument(this.operands[position])};`);
    this.operands[position] = { code, form: "variable", changes: [] };
  }
}
