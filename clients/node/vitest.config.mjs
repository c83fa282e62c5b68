import { defineConfig } from 'vitest/config';

// The limits are generous, because the tests must pass on a heavily loaded machine.
export default defineConfig({
  test: {
    include: ['test/frameworks/vitest.mjs', 'test/frameworks/project.mjs', 'test/controls.mjs'],
    testTimeout: 120_000,
    hookTimeout: 120_000,
  },
});
