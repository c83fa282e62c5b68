'use strict';

const { useCluster } = require('../../jest.js');
const { suite } = require('./suite.js');

suite(useCluster({ regions: ['eu-west-1'] }), test);
