/** The HTTP client for the control API. It avoids `fetch`, which some test environments lack. */
'use strict';

const http = process.getBuiltinModule('node:http');
const https = process.getBuiltinModule('node:https');

const { KeyrumError } = require('./errors.js');

/** The control API rejected a request. */
class ControlError extends KeyrumError {
  /**
   * @param {string} message
   * @param {number | undefined} status The HTTP status code.
   */
  constructor(message, status) {
    super(message);
    this.status = status;
  }
}

/**
 * Sends a request to the control API, and returns the parsed response body.
 * @param {string} endpoint
 * @param {string} method
 * @param {string} path The path below `/_keyrum/`.
 * @param {{ body?: object, timeout?: number }} [options] `timeout` is in milliseconds (default: none).
 * @returns {Promise<any>}
 */
async function request(endpoint, method, path, { body, timeout } = {}) {
  const url = `${endpoint}/_keyrum/${path}`;
  const headers = body === undefined ? {} : { 'content-type': 'application/json' };
  const { status, text } = await send(url, { method, headers, timeout }, body && JSON.stringify(body, wellFormed));
  const parsed = parse(text);
  if (status === 200 && parsed !== undefined) return parsed;
  const message = parsed?.error ?? parsed?.Message ?? `${method} ${url} returned ${status}: ${text.trim()}`;
  throw new ControlError(message, status);
}

/**
 * Replaces half of a surrogate pair, as in a test's name or a truncated message, which the cluster would reject.
 * @param {string} _name
 * @param {unknown} value
 */
function wellFormed(_name, value) {
  return typeof value === 'string' ? value.toWellFormed() : value;
}

/**
 * Returns whether the cluster accepts an unknown access key, which shows that it does not enforce IAM.
 * @param {string} endpoint
 */
async function acceptsUnknownKey(endpoint) {
  const now = new Date().toISOString().replace(/[-:]|\.\d+/g, '');
  const credential = `AKIAUNKNOWNTOKEYRUM2/${now.slice(0, 8)}/us-east-1/sts/aws4_request`;
  const headers = {
    authorization: `AWS4-HMAC-SHA256 Credential=${credential}, SignedHeaders=host, Signature=${'0'.repeat(64)}`,
    'content-type': 'application/x-www-form-urlencoded',
    'x-amz-date': now,
  };
  const { status } = await send(endpoint, { method: 'POST', headers }, 'Action=GetCallerIdentity&Version=2011-06-15');
  return status === 200;
}

/**
 * @param {string} url
 * @param {import('node:http').RequestOptions} options
 * @param {string | undefined} body
 * @returns {Promise<{ status: number | undefined, text: string }>}
 */
function send(url, options, body) {
  return new Promise((resolve, reject) => {
    const fail = (/** @type {Error} */ cause) =>
      reject(new KeyrumError(`${options.method} ${url} failed: ${cause.message}`, { cause }));
    const transport = url.startsWith('https:') ? https : http;
    const outgoing = transport.request(url, { ...options, agent: false }, (response) => {
      let text = '';
      response.setEncoding('utf8');
      response.on('data', (chunk) => (text += chunk));
      response.on('end', () => resolve({ status: response.statusCode, text }));
      response.on('error', fail);
    });
    outgoing.on('timeout', () => outgoing.destroy(new Error(`no response within ${options.timeout} ms`)));
    outgoing.on('error', fail);
    outgoing.end(body);
  });
}

/**
 * Returns the JSON value in `text`, or `undefined` if the text is not JSON.
 * @param {string} text
 */
function parse(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/**
 * Returns whether `error` is a control API response with this HTTP status code.
 * @param {unknown} error
 * @param {number} status
 */
function hasStatus(error, status) {
  return error instanceof ControlError && error.status === status;
}

/**
 * Returns whether `error` is a control API response.
 * @param {unknown} error
 */
function hasResponse(error) {
  return error instanceof ControlError;
}

module.exports = { acceptsUnknownKey, hasResponse, hasStatus, request };
