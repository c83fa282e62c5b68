/**
 * Recognizes a test that fails while it examines an error which it has caught.
 *
 * For example, a test expects the error `wrong user`, and under a fault it catches `cannot decrypt`. Its check of the
 * message then fails, but the error has reached the test, so the failure is safe. A check of other data in the same
 * place may have found harm. Only the source tells the two apart, because `assert.ok(isDenial(error))` reports no values.
 *
 * The package has no parser, so this module only splits the source into statements, and follows the variables by name.
 */
'use strict';

const fs = require('node:fs');

const { framesOf } = require('./failed-calls.js');

/** @import { FailedCall, Frame } from './failed-calls.js' */

/**
 * A statement, or the header of a block, with the offset at which it ends. `header` is that of its enclosing block, if
 * no condition in that block precedes it.
 * @typedef {{ text: string, end: number, header: string }} Statement
 */

/** Comments, strings and regular expressions. */
const LITERAL = /\/\/.*|\/\*[^]*?\*\/|(['"])(?:\\.|(?!\1).)*\1|`(?:\\.|[^`])*`|(?<=[(,=]\s*)\/(?:\\.|[^/\n])+\//g;

/** The text before a brace that opens a block, as opposed to an object. */
const BEFORE_BLOCK = /(\)|=>|\b(try|catch|finally|else|do))\s*$/;

/** The parameters that receive an error: that of `catch`, and that of a callback after `rejects` or `then`. */
const ERROR_PARAMETER = /\bcatch\s*\(\s*(?:async\s*)?\(?([^)=]*)|\b(?:rejects|then)\([^]*,\s*\(?([^(),]*)\)?\s*=>/g;

/** The calls whose result can be an error. */
const RETURNS_ERROR = /\.catch\(|\.then\([^]*,|\ballSettled\(/;

/** An assignment, with its target and its value, and `push` as another way to keep a value. */
const ASSIGNMENT = /^(?:const|let|var)?\s*([^=(]+?)\s*(?:=(?![=>])|\.push\()([^]*)/;

/** A statement that fails whatever the values are. */
const ALWAYS_FAILS = /^(throw\b|([\w$]+\.)?(fail|unreachable)\()/;

/**
 * Returns whether a failure comes from a statement about an error that the test has caught since its first failed call.
 * @param {unknown} failure
 * @param {FailedCall} call
 */
function examinesCaughtError(failure, call) {
  return framesOf(failure).some((failedAt) => {
    const calledAt = call.stacks.flatMap((stack) => stack.filter(({ file }) => file === failedAt.file)).at(-1);
    const isTestFile = call.stacks.some((stack) => stack.at(-1)?.file === failedAt.file);
    if (!calledAt || !isTestFile || !fs.existsSync(failedAt.file)) return false;

    const source = fs.readFileSync(failedAt.file, 'utf8');
    const statements = splitStatements(source);
    const indexOf = (/** @type {Frame} */ frame) => statements.findIndex(({ end }) => end > offsetOf(frame, source));
    const earlier = statements.slice(indexOf(calledAt), indexOf(failedAt) + 1);
    const failed = earlier.pop();
    return failed !== undefined && dependsOn(failed, errorNames(earlier));
  });
}

/**
 * @param {Frame} frame
 * @param {string} source
 */
function offsetOf({ position }, source) {
  const [line, column] = position.split(':').slice(-2).map(Number);
  const earlierLines = source.split('\n', line - 1);
  return earlierLines.reduce((offset, text) => offset + text.length + 1, column - 1);
}

/**
 * Returns the statements of a source file in order, without their literals. A block ends the statement that it is in.
 * @param {string} source
 */
function splitStatements(source) {
  const code = source.replace(LITERAL, blank);
  /** @type {Statement[]} */
  const statements = [];
  /** The open brackets, innermost last. Only a block has a header. */
  const brackets = [/** @type {{ header?: string }} */ ({ header: '' })];
  let start = 0;

  for (const { 0: mark, index } of code.matchAll(/[()[\]{};\n]/g)) {
    const text = code.slice(start, index).trim();
    const enclosing = brackets.at(-1) ?? {};
    const opensBlock = mark === '{' && BEFORE_BLOCK.test(text);
    const continues = mark === '\n' && (/([=,?:.]|=>|&&|\|\|)$/.test(text) || /^\s*[.?:{]/.test(code.slice(index)));
    const endsStatement = enclosing.header !== undefined && '};\n'.includes(mark) && !continues;

    if (opensBlock || endsStatement) {
      if (text) statements.push({ text, end: index, header: enclosing.header ?? '' });
      if (/^if\b/.test(text) && enclosing.header) enclosing.header = '';
      start = index + 1;
    }
    if ('([{'.includes(mark)) brackets.push(opensBlock ? { header: text } : {});
    if (')]}'.includes(mark)) brackets.pop();
  }
  return statements;
}

/**
 * Returns as many spaces as a literal is long, but keeps the expressions in a template.
 * @param {string} literal
 */
function blank(literal) {
  return literal.replace(literal.startsWith('`') ? /\$\{[^{}]*\}|[^]/g : /[^]/g, (part) => (part[1] ? part : ' '));
}

/**
 * Returns the variables that hold a caught error after these statements, or a value computed from one.
 * @param {Statement[]} statements
 */
function errorNames(statements) {
  /** @type {Set<string>} */
  const names = new Set();
  for (const { text } of statements) {
    const [, target = '', value = ''] = ASSIGNMENT.exec(text) ?? [];
    const isFromError = RETURNS_ERROR.test(value) || mentions(value, names);
    for (const name of variablesIn(target)) {
      if (isFromError) names.add(name);
      else names.delete(name);
    }

    for (const [, caught, rejected] of text.matchAll(ERROR_PARAMETER)) {
      for (const name of variablesIn(caught ?? rejected)) names.add(name);
    }
  }
  return names;
}

/**
 * Returns whether the caught error has decided that a statement fails.
 * @param {Statement} statement
 * @param {Set<string>} names
 */
function dependsOn({ text, header }, names) {
  if (ALWAYS_FAILS.test(text)) return /^catch\b/.test(header) || (/\bif\b/.test(header) && mentions(header, names));

  const [, callee, parameters] = /^(if|assert(?:\.\w+)*)\s*\(([^]*)/.exec(text) ?? [];
  if (!callee) return mentions(text, names);

  // The message of an assertion does not decide it. The condition of a one-line `if` does if its body always fails.
  const operands = leadingArguments(parameters, /^(if|assert|assert\.ok)$/.test(callee) ? 1 : 2);
  const body = callee === 'if' ? parameters.slice(operands.length + 1).trim() : '';
  if (body && !ALWAYS_FAILS.test(body)) return mentions(body, names);
  return operands.split('&&').every((condition) => mentions(condition, names));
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
 * Returns the identifiers in a piece of code, without property names and TypeScript's types of an error.
 * @param {string} code
 */
function variablesIn(code) {
  const identifiers = code.match(/(?<![\w$]|[^.]\.)[A-Za-z_$][\w$]*/g) ?? [];
  return identifiers.filter((name) => name !== 'any' && name !== 'unknown');
}

/**
 * @param {string} code
 * @param {Set<string>} names
 */
function mentions(code, names) {
  return variablesIn(code).some((name) => names.has(name));
}

module.exports = { examinesCaughtError };
