'use strict';

const { useCluster } = require('../../jest.js');
const { clients, modes, suite } = require('./suite.js');

const framework = { describe, concurrently: describe, beforeAll, test, concurrentTest: test.concurrent };
if (process.env.MODES) modes(useCluster, framework);
else if (process.env.CLIENTS) clients(useCluster, framework);
else suite(useCluster({ regions: ['eu-west-1'] }), test);
