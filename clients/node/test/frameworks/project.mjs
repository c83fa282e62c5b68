import { EncryptCommand, KMSClient } from '@aws-sdk/client-kms';
import { test } from 'vitest';

import { useCluster } from '../../vitest.mjs';

const cluster = useCluster();

test('the application can use the standby Region', async () => {
  await cluster.asRole('app', async () => {
    const kms = new KMSClient({ region: 'eu-west-1' });
    await kms.send(new EncryptCommand({ KeyId: 'alias/orders', Plaintext: Buffer.from('row') }));
  });
});
