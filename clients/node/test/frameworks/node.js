'use strict';

const { before, describe, test } = require('node:test');

const { useCluster } = require('../../node-test.js');
const { clients, modes, suite } = require('./suite.js');

const concurrently = (name, body) => describe(name, { concurrency: 2 }, body);
const framework = { describe, concurrently, beforeAll: before, test, concurrentTest: test };
if (process.env.MODES) modes(useCluster, framework);
else if (process.env.CLIENTS) clients(useCluster, framework);
else suite(useCluster({ regions: ['eu-west-1'] }), test);
