/** Tells whether a piece of a test's code uses only a caught error and constants, or may depend on other data. */
'use strict';

/** @import { Statement } from './examination.js' */

/** The parameters that receive an error: that of `catch`, and that of a callback after `rejects` or `then`. */
const ERROR_PARAMETER = /\bcatch\s*\(\s*(?:async\s*)?\(?([^)=]*)|\b(?:rejects|then)\([^]*,\s*(\([^(),]*\)|[\w$]+)\s*=>/g;

/** A promise's last handler of a rejection, with its body. */
const LAST_HANDLER = /^[^]*\.(?:catch\(|then\([^]*,)[^()]*(?:\([^()]*\))?\s*=>([^]*)\)$/;

/** The outcome of a single promise. */
const SETTLED = /^await Promise\.allSettled\(\[([^]*)\]\)$/;

/** An assignment, with its target, its operator and its value. `push` is another way to keep a value. */
const ASSIGNMENT = /^(?:(?:const|let|var)\b)?\s*([^=(]+?)\s*([+|&?]*=(?![=>])|\.push\()\s*([^]*)/;

/** The declarations in a function, and the parameters of its callbacks. */
const LOCAL = /\b(?:const|let|var)\b([^=]*?)(?:=|\bof\b)|(\([^()]*\)|[\w$]+)\s*=>/g;

/** The keywords and the globals that hold no data of the application. */
const NEUTRAL = new Set(
  `Array Boolean JSON Number Object RegExp String any as assert async await const else expect false for function if in
  instanceof let new null of return throw true typeof undefined unknown void`.split(/\s+/),
);

/** How many levels of helpers are inspected. */
const DEPTH_MAX = 3;

/** The variables of a test. Whatever is not known to be an error or a constant is data. */
class Variables {
  #statements;
  /** The variables that hold a caught error, or a value computed only from one. */
  #errors = new Set();
  /** Those of them that are arrays or objects of the test, to which other code can add data. */
  #containers = new Set();

  /** @param {Statement[]} statements All statements of the file. */
  constructor(statements) {
    this.#statements = statements;
  }

  /**
   * Applies the effect that a statement has on the variables.
   * @param {number} index
   */
  follow(index) {
    const { text } = this.#statements[index];
    for (const [, caught, rejected] of text.matchAll(ERROR_PARAMETER)) {
      for (const name of variablesIn(caught ?? rejected)) this.#errors.add(name);
    }

    const [, target = '', operator, value = text] = ASSIGNMENT.exec(text) ?? [];
    if (this.hasData(value)) {
      for (const name of variablesIn(value)) if (this.#containers.has(name)) this.#errors.delete(name);
    }

    const isAddition = operator !== '=' || /^[\w$]+[.[]/.test(target);
    const isFromError = this.isFromError(value) || this.#returnsError(value);
    for (const name of variablesIn(target)) {
      const hasOtherData = isAddition && !this.#errors.has(name) && !this.#isStillEmpty(name, index);
      if (isFromError && !hasOtherData) this.#errors.add(name);
      else this.#errors.delete(name);
      if (isAddition || /^[[{]/.test(value)) this.#containers.add(name);
    }
  }

  /**
   * Returns whether code uses a caught error, and no other data.
   * @param {string} code
   */
  isFromError(code) {
    return variablesIn(code).some((name) => this.#errors.has(name)) && !this.hasData(code);
  }

  /**
   * Returns whether code may use anything but a caught error and constants.
   * @param {string} code
   */
  hasData(code) {
    // The body of a callback that follows is in other statements.
    return code.endsWith('=>') || freeVariablesIn(code).some((name) => !this.#errors.has(name) && !this.#isFixed(name));
  }

  /** @param {string} value */
  #returnsError(value) {
    const [, body] = LAST_HANDLER.exec(value) ?? [];
    const [, promise] = SETTLED.exec(value) ?? [];
    const isSingle = (/** @type {string} */ code) => leadingArguments(code, 1) === code;
    return body ? isSingle(body) && this.isFromError(body) : Boolean(promise) && isSingle(promise);
  }

  /**
   * Returns whether nothing has used a variable since it was declared as an empty array or object.
   * @param {string} name
   * @param {number} index
   */
  #isStillEmpty(name, index) {
    const uses = this.#statements.slice(0, index).filter(({ text }) => variablesIn(text).includes(name));
    return /^(const|let|var)\b[^=]*=\s*(\[\]|\{\})$/.test(uses.at(-1)?.text ?? '');
  }

  /**
   * Returns whether a name is a class of errors, or the file declares it only as a literal or as a function that reads
   * nothing but its arguments.
   * @param {string} name
   * @returns {boolean}
   */
  #isFixed(name, depth = DEPTH_MAX) {
    if (/^(?=[A-Z])\w*(Error|Exception)$/.test(name)) return true;
    const declaration = new RegExp(`\\b(const|let|var|function) ${RegExp.escape(name)}(?![\\w$])`);
    const declared = this.#statements.filter(({ text }) => declaration.test(text));
    const isFixed = (/** @type {Statement} */ statement) => {
      if (/^const [\w$]+ = [\d\s]+$/.test(statement.text)) return true;
      const header = /^(?:(?:async )?function [\w$]+|const [\w$]+ = (?:async )?(?=[^.]*=>))(\([^()=]*\)|[\w$]+\s*=>)/;
      const [, parameters] = header.exec(statement.text) ?? [];
      if (!parameters || depth === 0) return false;
      const own = [name, ...variablesIn(parameters)];
      const used = freeVariablesIn(this.#withBody(statement));
      return used.every((other) => own.includes(other) || this.#isFixed(other, depth - 1));
    };
    return declared.length > 0 && declared.every(isFixed);
  }

  /** @param {Statement} statement */
  #withBody(statement) {
    const rest = this.#statements.slice(this.#statements.indexOf(statement) + 1);
    const end = rest.findIndex(({ depth }) => depth <= statement.depth);
    return [statement, ...(end < 0 ? rest : rest.slice(0, end))].map(({ text }) => text).join(';');
  }
}

/**
 * Returns the first arguments in the text that follows a call's opening parenthesis.
 * @param {string} text
 * @param {number} count
 */
function leadingArguments(text, count) {
  let [depth, commas] = [0, 0];
  for (const { 0: mark, index } of text.matchAll(/[()[\]{},]/g)) {
    if (mark !== ',') depth += '([{'.includes(mark) ? 1 : -1;
    else if (depth === 0) commas += 1;
    if (depth < 0 || commas === count) return text.slice(0, index);
  }
  return text;
}

/**
 * Returns the identifiers in a piece of code, without property names and the neutral words.
 * @param {string} code
 */
function variablesIn(code) {
  const identifiers = code.match(/(?<![\w$]|[^.]\.)[A-Za-z_$][\w$]*/g) ?? [];
  return identifiers.filter((name) => !NEUTRAL.has(name));
}

/**
 * Returns the variables that a piece of code reads, and does not declare itself.
 * @param {string} code
 */
function freeVariablesIn(code) {
  const locals = [...code.matchAll(LOCAL)].flatMap(([, declared, parameters]) => variablesIn(declared ?? parameters));
  const withoutKeys = code.replace(/(?<=[{,]\s*)[\w$]+\s*:/g, '');
  return variablesIn(withoutKeys).filter((name) => !locals.includes(name));
}

exports.Variables = Variables;
exports.leadingArguments = leadingArguments;
