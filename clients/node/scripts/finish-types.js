/**
 * Adds what TypeScript 7 omits from the public type declarations. `npm run types` runs this script after `tsc`.
 *
 * - The comments of overloads and type definitions, which editors show.
 * - The `undefined` in an optional property's type, which a project with `exactOptionalPropertyTypes` needs.
 */
'use strict';

const assert = require('node:assert/strict');
const fs = require('node:fs');

const COMMENT = /\/\*\*[^]*?\*\//g;

/** The comments of a method that has overloads, and its name. */
const OVERLOADED_METHOD = /^((?: {2}\/\*\*\n(?: {3}\*.*\n)+){2,}) {2}(?:async )?(\w+)\(/gm;

/** The description of a type, and its name. */
const TYPE_DEFINITION = /^(\/\*\*\n(?: \*(?! @)(?: .*)?\n)+) \* @typedef \{[^@]*\} (\w+)$/gm;

const OPTIONAL_PROPERTY = /^ {4}\w+\?: .*(?=;$)/gm;

/**
 * Puts one comment before each line that starts a declaration.
 * @param {string} declarations
 * @param {RegExp} start
 * @param {string[]} comments
 */
function insert(declarations, start, comments) {
  assert.equal(declarations.match(start)?.length, comments.length, `${start} must match once for each comment`);
  return declarations.replace(start, (line) => `${comments.shift()}\n${line}`);
}

for (const name of ['cluster', 'index']) {
  const source = fs.readFileSync(`${name}.js`, 'utf8');
  let declarations = fs.readFileSync(`${name}.d.ts`, 'utf8');

  for (const [, comments, method] of source.matchAll(OVERLOADED_METHOD)) {
    const overloads = (comments.match(COMMENT) ?? []).filter((comment) => comment.includes('@overload'));
    const indented = overloads.map((comment) => `  ${comment}`.replace(/^/gm, '  '));
    declarations = insert(declarations, new RegExp(`^ {4}${method}[<(]`, 'gm'), indented);
  }
  for (const [, description, type] of source.matchAll(TYPE_DEFINITION)) {
    declarations = insert(declarations, new RegExp(`^export type ${type} `, 'gm'), [`${description} */`]);
  }

  fs.writeFileSync(`${name}.d.ts`, declarations.replace(OPTIONAL_PROPERTY, '$& | undefined'));
}
