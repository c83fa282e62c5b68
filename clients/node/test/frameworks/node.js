'use strict';

const { test } = require('node:test');

const { useCluster } = require('../../node-test.js');
const { suite } = require('./suite.js');

suite(useCluster({ regions: ['eu-west-1'] }), test);
