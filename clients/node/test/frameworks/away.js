/** Requests and children outside the block that calls `useCluster`, and inside it. Each prints what it has reached. */
'use strict';

const { execFileSync } = require('node:child_process');
const dns = require('node:dns');
const { once } = require('node:events');
const net = require('node:net');
const { Worker } = require('node:worker_threads');

const LIST_KEYS = `
  require('node:dns').lookup = (_host, ...more) => process.nextTick(more.at(-1), new Error('AWS'));
  const credentials = { accessKeyId: 'test', secretAccessKey: 'test' };
  new (require('@aws-sdk/client-kms').KMS)({ region: 'us-east-1', maxAttempts: 1, credentials }).listKeys({})`;

const inWorker = (options) => once(new Worker(LIST_KEYS, { eval: true, ...options }), 'exit');

/**
 * @param {typeof import('../../jest.js').useCluster} useCluster
 * @param {Record<string, any>} framework
 */
function away(useCluster, { describe, test, beforeAll, afterAll, failingTest }) {
  // A look-up shows that a request has passed the guard. Its failure keeps the request on this machine.
  dns.lookup = (_host, ...more) => process.nextTick(more.at(-1), new Error('AWS'));
  const { KMS } = require('@aws-sdk/client-kms');

  const probe = async (name, send) => {
    const reached = await send().then(
      () => 'the cluster',
      (error) => (/was not sent/.test((error.cause ?? error).message) ? 'nothing' : (error.cause ?? error).message),
    );
    const child = execFileSync('sh', ['-c', 'echo $AWS_ENDPOINT_URL $AWS_SECRET_ACCESS_KEY']);
    process.stdout.write(`<${name}: ${reached}, ${String(child).trim().replace(/:\d{2,}/, ':PORT')}>\n`);
  };
  const listKeys = () => new KMS({ region: 'us-east-1', maxAttempts: 1 }).listKeys({});

  beforeAll(() => probe('outer beforeAll', listKeys));
  afterAll(() => probe('outer afterAll', listKeys));

  describe('with a cluster', () => {
    const cluster = useCluster();
    test('KMS', () => probe('KMS', listKeys));
    test('another service', () => probe('S3', () => fetch('https://s3.us-east-1.amazonaws.com')));
    test('a worker thread', () => probe('worker', () => inWorker({})));
    test('a worker thread with its own variables', () => probe('worker without variables', () => inWorker({ env: {} })));
    // nock and MSW connect to the real host name, with their own look-up.
    test('a mock', () => {
      const lookup = (_host, _options, callback) => process.nextTick(callback, null, '127.0.0.1', 4);
      const socket = net.connect({ host: 's3.amazonaws.com', port: 443, family: 4, lookup });
      socket.once('lookup', (error) => socket.destroy(error));
      return once(socket, 'close');
    });
    failingTest('expected to fail', async () => {
      await cluster.answer('ThrottlingException');
      throw new Error('expected');
    });
  });

  describe('with the way out', () => {
    useCluster({ environment: false });
    test('KMS', () => probe('way out', listKeys));
  });
}

module.exports = { away };
