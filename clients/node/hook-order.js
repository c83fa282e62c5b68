/** Reorders a test framework's list of hooks, so that the fixture surrounds the hooks of the test file. */
'use strict';

/**
 * @template T
 * @param {T[]} hooks
 * @param {T} hook
 */
function moveToStart(hooks, hook) {
  if (hooks.includes(hook)) hooks.unshift(...hooks.splice(hooks.indexOf(hook), 1));
}

/**
 * @template T
 * @param {T[]} hooks
 * @param {T} hook
 */
function moveToEnd(hooks, hook) {
  if (hooks.includes(hook)) hooks.splice(Infinity, 0, ...hooks.splice(hooks.indexOf(hook), 1));
}

module.exports = { moveToEnd, moveToStart };
