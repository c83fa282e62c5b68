/** Runs the test frameworks in child processes. */
'use strict';

const { execFile } = require('node:child_process');
const path = require('node:path');
const { stripVTControlCharacters } = require('node:util');

const ROOT = path.dirname(__dirname);

const FRAMEWORKS = {
  'node:test': ['--test', 'test/frameworks/node.js'],
  Vitest: ['node_modules/vitest/vitest.mjs', 'run', 'test/frameworks/vitest.mjs'],
  Jest: ['node_modules/jest/bin/jest.js', '--testMatch', '**/frameworks/jest.js'],
};

/**
 * @param {string} program
 * @param {string[]} args
 * @param {Record<string, string>} [variables]
 * @param {string} [cwd]
 * @returns {Promise<{ status: number | null, output: string }>}
 */
function run(program, args, variables, cwd = ROOT) {
  const env = { ...process.env, ...variables };
  // With this variable, a nested test runner would send its results to the outer runner.
  delete env.NODE_TEST_CONTEXT;
  return new Promise((resolve) => {
    const child = execFile(program, args, { cwd, env, maxBuffer: Infinity }, (_, stdout, stderr) =>
      resolve({ status: child.exitCode, output: stripVTControlCharacters(stdout + stderr) }),
    );
  });
}

module.exports = { FRAMEWORKS, ROOT, run };
