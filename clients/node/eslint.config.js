'use strict';

const js = require('@eslint/js');
const globals = require('globals');

module.exports = [
  { ignores: ['**/*.d.ts', '**/*.d.mts'] },
  js.configs.recommended,
  { languageOptions: { globals: globals.node } },
  { files: ['**/*.js'], languageOptions: { sourceType: 'commonjs' } },
  {
    files: ['*.js'],
    rules: {
      'no-restricted-syntax': [
        'error',
        {
          selector: "CallExpression[callee.name='require'] > Literal[value=/^node:/]",
          message: "Use process.getBuiltinModule, because require can return a test's mock.",
        },
      ],
    },
  },
  { files: ['console/*.js'], languageOptions: { sourceType: 'module', globals: globals.browser } },
  { files: ['jest.js', 'test/frameworks/jest.js'], languageOptions: { globals: globals.jest } },
];
