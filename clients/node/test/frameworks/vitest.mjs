import { test } from 'vitest';

import { useCluster } from '../../vitest.mjs';
import { suite } from './suite.js';

suite(useCluster({ regions: ['eu-west-1'] }), test);
