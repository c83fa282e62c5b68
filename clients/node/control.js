/** The HTTP client for the control API. It avoids `fetch`, which some test environments lack. */
'use strict';

const http = require('node:http');
const https = require('node:https');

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
  const { status, text } = await send(url, method, body && JSON.stringify(body), timeout).catch((cause) => {
    throw new KeyrumError(`${method} ${url} failed: ${cause.message}`, { cause });
  });
  const parsed = parse(text);
  if (status === 200 && parsed !== undefined) return parsed;
  const message = parsed?.error ?? parsed?.Message ?? `${method} ${url} returned ${status}: ${text.trim()}`;
  throw new ControlError(message, status);
}

/**
 * @param {string} url
 * @param {string} method
 * @param {string | undefined} body
 * @param {number | undefined} timeout
 * @returns {Promise<{ status: number | undefined, text: string }>}
 */
function send(url, method, body, timeout) {
  return new Promise((resolve, reject) => {
    const transport = url.startsWith('https:') ? https : http;
    const headers = body === undefined ? {} : { 'content-type': 'application/json' };
    const outgoing = transport.request(url, { method, headers, timeout, agent: false }, (response) => {
      let text = '';
      response.setEncoding('utf8');
      response.on('data', (part) => (text += part));
      response.on('end', () => resolve({ status: response.statusCode, text }));
      response.on('error', reject);
    });
    outgoing.on('timeout', () => outgoing.destroy(new Error(`no response within ${timeout} ms`)));
    outgoing.on('error', reject);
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

module.exports = { hasStatus, request };
