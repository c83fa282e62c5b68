/**
 * Recognizes a test that fails while it examines an error which it has caught.
 *
 * For example, a test expects the error `wrong user`, and under a fault it catches `cannot decrypt`. Its check of the
 * message then fails, but the error has reached the test, so the failure is safe. A check of other data in the same
 * place may have found harm. Only the source tells the two apart, because `assert.ok(isDenial(error))` reports no values.
 *
 * A statement counts only if everything in it is known to be the error or a constant.
 *
 * The package has no parser, so this module only splits the source into statements, and follows the variables by name.
 */
'use strict';

const fs = process.getBuiltinModule('node:fs');

const { framesOf } = require('./failed-calls.js');
const { Variables, leadingArguments } = require('./origins.js');

/** @import { FailedCall, Frame } from './failed-calls.js' */

/**
 * A statement, or the header of a block, with the offset at which it ends. `header` is that of its enclosing block, if
 * no condition in that block precedes it. `depth` counts the blocks around it.
 * @typedef {{ text: string, end: number, header: string, depth: number }} Statement
 */

/** Comments, strings and regular expressions. */
const LITERAL = /\/\/.*|\/\*[^]*?\*\/|(['"])(?:\\.|(?!\1).)*\1|`(?:\\.|[^`])*`|(?<=[(,=]\s*)\/(?:\\.|[^/\n])+\//g;

/** The text before a brace that opens a block, as opposed to an object. */
const BEFORE_BLOCK = /(\)|=>|\b(try|catch|finally|else|do))\s*$/;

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
    const [first, last] = [indexOf(calledAt), indexOf(failedAt)];
    if (first < 0 || last < first) return false;
    const variables = new Variables(statements);
    for (let index = first; index < last; index += 1) variables.follow(index);
    return dependsOn(statements[last], variables);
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
      const depth = brackets.filter(({ header }) => header !== undefined).length;
      if (text) statements.push({ text, end: index, header: enclosing.header ?? '', depth });
      if (/^if\b/.test(text) && enclosing.header) enclosing.header = '';
      start = index + 1;
    }
    if ('([{'.includes(mark)) brackets.push(opensBlock ? { header: text } : {});
    if (')]}'.includes(mark)) brackets.pop();
  }
  return statements;
}

/**
 * Replaces a comment with spaces, and a literal with a zero and spaces. Keeps the expressions in a template.
 * @param {string} literal
 */
function blank(literal) {
  const parts = literal.startsWith('`') ? /\$\{[^{}]*\}|[^]/g : /[^]/g;
  const spaces = literal.replace(parts, (part) => (part[1] ? ` (${part.slice(2, -1)})` : ' '));
  return /^\/[/*]/.test(literal) ? spaces : `0${spaces.slice(1)}`;
}

/**
 * Returns whether the caught error alone has decided that a statement fails.
 * @param {{ text: string, header: string }} statement
 * @param {Variables} variables
 * @returns {boolean}
 */
function dependsOn({ text, header }, variables) {
  const isConditional = /\bif\b/.test(header);
  if (isConditional && variables.hasData(header)) return false;
  if (ALWAYS_FAILS.test(text)) return /^catch\b/.test(header) || (isConditional && variables.isFromError(header));

  const [, callee, parameters] = /^(if|assert(?:\.\w+)*)\s*\(([^]*)/.exec(text) ?? [];
  if (!callee) return variables.isFromError(text.replace(/^(const|let|var)\b[^=]*=/, ''));

  // The message of an assertion does not decide it. The condition of a one-line `if` does if its body always fails.
  const operands = leadingArguments(parameters, /^(if|assert|assert\.(ok|ifError))$/.test(callee) ? 1 : 2);
  const body = callee === 'if' ? parameters.slice(operands.length + 1).trim() : '';
  if (!body || ALWAYS_FAILS.test(body)) return variables.isFromError(operands);
  return !variables.hasData(operands) && dependsOn({ text: body, header: '' }, variables);
}

module.exports = { examinesCaughtError };
