'use strict';

const js = require('@eslint/js');
const globals = require('globals');

module.exports = [
  { ignores: ['**/*.d.ts', '**/*.d.mts'] },
  js.configs.recommended,
  { languageOptions: { globals: globals.node } },
  { files: ['**/*.js'], languageOptions: { sourceType: 'commonjs' } },
  { files: ['console/*.js'], languageOptions: { sourceType: 'module', globals: globals.browser } },
  { files: ['jest.js', 'test/frameworks/jest.js'], languageOptions: { globals: globals.jest } },
];
