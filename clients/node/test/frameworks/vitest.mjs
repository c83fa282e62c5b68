import { beforeAll, describe, test } from 'vitest';

import { useCluster } from '../../vitest.mjs';
import { clients, modes, suite } from './suite.js';

const framework = { describe, concurrently: describe, beforeAll, test, concurrentTest: test.concurrent };
if (process.env.MODES) modes(useCluster, framework);
else if (process.env.CLIENTS) clients(useCluster, framework);
else suite(useCluster({ regions: ['eu-west-1'] }), test.extend({ unused: 0 }));
