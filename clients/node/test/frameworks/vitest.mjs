import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest';

import { useCluster } from '../../vitest.mjs';
import { away } from './away.js';
import { causes } from './causes.js';
import { hooks } from './hooks.js';
import { notices } from './notices.js';
import { roles } from './roles.js';
import { clients, modes, suite } from './suite.js';
import { verdicts } from './verdicts.js';

const framework = { describe, concurrently: describe, beforeAll, test, concurrentTest: test.concurrent };
const retriedTest = (name, body) => test(name, { retry: 1 }, body);
const forVerdicts = { afterEach, expect, failingTest: test.fails, retriedTest, spy: vi.fn };
if (process.env.MODES) modes(useCluster, framework);
else if (process.env.AWAY) away(useCluster, { describe, test, beforeAll, afterAll, failingTest: test.fails });
else if (process.env.CAUSES) causes(useCluster({ regions: ['us-east-1'] }), { test, failingTest: test.fails, expect });
else if (process.env.CLIENTS) clients(useCluster, framework);
else if (process.env.ROLES) roles(useCluster, { describe, test, afterEach });
else if (process.env.NOTICES) notices(useCluster, test);
else if (process.env.HOOKS) hooks(useCluster, { test, beforeAll, beforeEach, afterEach, afterAll, hasCleanUps: true });
else if (process.env.VERDICTS) verdicts(useCluster, { ...framework, ...forVerdicts });
else suite(useCluster({ regions: ['eu-west-1'] }), test.extend({ unused: 0 }));
