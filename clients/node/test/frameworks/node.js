'use strict';

const { after, afterEach, before, beforeEach, describe, mock, test } = require('node:test');

const { useCluster } = require('../../node-test.js');
const { away } = require('./away.js');
const { causes } = require('./causes.js');
const { hooks } = require('./hooks.js');
const { notices } = require('./notices.js');
const { roles } = require('./roles.js');
const { clients, modes, suite } = require('./suite.js');
const { verdicts } = require('./verdicts.js');

const concurrently = (name, body) => describe(name, { concurrency: 2 }, body);
const framework = { describe, concurrently, beforeAll: before, test, concurrentTest: test };
const forVerdicts = { afterEach, failingTest: test.expectFailure, spy: (body) => mock.fn(body) };
if (process.env.MODES) modes(useCluster, framework);
else if (process.env.AWAY) away(useCluster, { describe, test, beforeAll: before, afterAll: after, failingTest: test.expectFailure });
else if (process.env.CAUSES) causes(useCluster({ regions: ['us-east-1'] }), { test, failingTest: test.expectFailure });
else if (process.env.CLIENTS) clients(useCluster, framework);
else if (process.env.ROLES) roles(useCluster, { describe, test, afterEach });
else if (process.env.NOTICES) notices(useCluster, test);
else if (process.env.HOOKS) hooks(useCluster, { test, beforeAll: before, beforeEach, afterEach, afterAll: after });
else if (process.env.VERDICTS) verdicts(useCluster, { ...framework, ...forVerdicts });
else suite(useCluster({ regions: ['eu-west-1'] }), test);
