'use strict';

// A test file's mocks of Node.js must neither break the fixture nor receive its patches.
const mocked = ['child_process', 'fs', 'net', 'path', 'tls', 'url', 'vm', 'worker_threads'];
for (const name of mocked) jest.doMock(name, () => ({}));
const { useCluster } = require('../../jest.js');
for (const name of mocked) jest.dontMock(name);

const { away } = require('./away.js');
const { causes } = require('./causes.js');
const { hooks } = require('./hooks.js');
const { notices } = require('./notices.js');
const { roles } = require('./roles.js');
const { clients, modes, suite } = require('./suite.js');
const { verdicts } = require('./verdicts.js');

const framework = { describe, concurrently: describe, beforeAll, test, concurrentTest: test.concurrent };
function retriedTest(name, body) {
  describe('', () => {
    jest.retryTimes(1, { entireDescribe: true });
    test(name, body);
  });
}

const forVerdicts = { afterEach, expect, failingTest: test.failing, retriedTest, spy: jest.fn };
if (process.env.MODES) modes(useCluster, framework);
else if (process.env.AWAY) away(useCluster, { describe, test, beforeAll, afterAll, failingTest: test.failing });
else if (process.env.CAUSES) causes(useCluster({ regions: ['us-east-1'] }), { test, failingTest: test.failing, expect });
else if (process.env.CLIENTS) clients(useCluster, framework);
else if (process.env.ROLES) roles(useCluster, { describe, test, afterEach });
else if (process.env.NOTICES) notices(useCluster, test);
else if (process.env.HOOKS) hooks(useCluster, { test, beforeAll, beforeEach, afterEach, afterAll, forgetModules: jest.resetModules });
else if (process.env.VERDICTS) verdicts(useCluster, { ...framework, ...forVerdicts });
else suite(useCluster({ regions: ['eu-west-1'] }), test);
