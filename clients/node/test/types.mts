/** Uses of the type declarations that `tsc` must accept. This file is never run. */
import { Cluster, KeyrumError } from '../index.js';

await using cluster: Cluster = await Cluster.start();

export const found: string = await cluster.waitFor(async () => ['a'].find(Boolean));
// @ts-expect-error The condition returns no number.
export const mistaken: number = await cluster.waitFor(() => 'a');

// Without a wanted type, the result has the condition's type.
const waited = { name: await cluster.waitFor(() => ['a'].find(Boolean)) };
waited.name = undefined;

export const killed: string = await cluster.kill('us-east-1/leader');
export const results: number[] = [
  await cluster.kill('us-east-1/leader', () => 1),
  await cluster.pause('us-east-1/leader', async () => 1),
  await cluster.answer('reset', 'Encrypt', 'Decrypt', { times: 1 }, () => 1),
];
export const error: KeyrumError = new KeyrumError('failed', { cause: 1 });
