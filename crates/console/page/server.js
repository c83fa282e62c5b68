// The page's requests: views and actions of the console's backend, event streams, and signed KMS requests.

/** @param {string} name @param {Document} page */
const meta = (name, page = document) => /** @type {HTMLMetaElement | null} */ (page.querySelector(`meta[name="${name}"]`))?.content;

let token = meta('keyrum-token') ?? '';

/** Whether the console allows changes, or is read-only. */
export const mayAct = meta('keyrum-may') !== 'look';

/** The session storage item that holds the operator token. */
const OPERATOR = 'keyrum-operator';

/** @param {string} operatorToken */
export const setOperatorToken = (operatorToken) => sessionStorage.setItem(OPERATOR, operatorToken.trim());

export const hasOperatorToken = () => sessionStorage.getItem(OPERATOR) !== null;

/** A request that failed or was not sent, with a message for the user. */
export class RequestError extends Error {
  /**
   * @param {string} message
   * @param {string} [code] the AWS error name, or else the HTTP status
   * @param {{ unknown?: boolean, transient?: boolean }} [details]
   */
  constructor(message, code = '', { unknown = false, transient = false } = {}) {
    super(message);
    this.code = code;
    /** Whether the request may have been applied, or may be applied later. */
    this.unknown = unknown;
    /** Whether the same request may succeed later. */
    this.transient = transient;
    /** The KMS request that failed. @type {{ region: string, operation: string, input: object } | undefined} */
    this.call = undefined;
  }
}

/**
 * Returns a failed request's error, and rethrows any other exception.
 * @param {unknown} error
 */
export function requestError(error) {
  if (error instanceof RequestError) return error;
  throw error;
}

/**
 * Returns `undefined` in place of a value that the identity may not read.
 * @template T
 * @param {Promise<T>} read
 */
export const ifAllowed = (read) => read.catch((error) => {
  if (requestError(error).code !== 'AccessDeniedException') throw error;
  return undefined;
});

const NO_RESPONSE = 'Keyrum is not responding. Check that it is still running.';

/**
 * Converts a network failure to a `RequestError`.
 * @template T
 * @param {Promise<T>} response
 * @param {boolean} [writes]
 */
async function reach(response, writes = false) {
  try {
    return await response;
  } catch (error) {
    if (!(error instanceof TypeError)) throw error;
    throw new RequestError(NO_RESPONSE, 'NoResponse', { unknown: writes, transient: true });
  }
}

/**
 * @param {string} path
 * @param {RequestInit} init
 * @param {boolean} [writes]
 * @returns {Promise<Response>}
 */
async function send(path, init, writes = false) {
  const operator = sessionStorage.getItem(OPERATOR);
  const withTokens = () => ({ ...init, headers: { ...init.headers, 'x-keyrum-console': token, ...(operator && { 'x-keyrum-operator': operator }) } });
  const sent = token;
  const response = await reach(fetch(path, withTokens()), writes);
  if (response.status !== 403) return response;
  await reach(refreshToken());
  // A concurrent request may have refreshed it first, so it is compared with the token that was sent.
  if (token === sent) return response;
  return reach(fetch(path, withTokens()), writes);
}

/** Fetches the token of a restarted server from its page. */
async function refreshToken() {
  token = meta('keyrum-token', new DOMParser().parseFromString(await (await fetch('./')).text(), 'text/html')) ?? token;
}

/**
 * @param {Response} response
 * @param {boolean} [writes]
 * @returns {Promise<any>}
 */
async function parse(response, writes = false) {
  const text = await reach(response.text(), writes);
  try {
    return text ? JSON.parse(text) : {};
  } catch {
    return { message: text };
  }
}

/** @param {Response} response */
async function read(response) {
  const body = await parse(response);
  if (response.ok) return body;
  throw new RequestError(body.error ?? body.message ?? `HTTP status ${response.status}`, String(response.status), { transient: response.status >= 500 });
}

/**
 * @param {string} view
 * @param {Record<string, string | number>} query
 * @param {RequestInit} init
 */
function get(view, query, init) {
  const text = new URLSearchParams(Object.entries(query).map(([name, value]) => [name, String(value)])).toString();
  return send(text ? `${view}?${text}` : view, { ...init, method: 'GET' });
}

/**
 * Returns a view of the backend.
 * @param {string} view
 * @param {Record<string, string | number>} [query]
 * @param {AbortSignal} [signal]
 */
export const show = async (view, query = {}, signal) => read(await get(view, query, { signal }));

/**
 * Executes an action of the backend.
 * @param {string} action
 * @param {object} body
 * @param {AbortSignal} [signal]
 */
export const act = async (action, body, signal) => read(await send(action, { method: 'POST', body: JSON.stringify(body), signal }, action !== 'explain'));

/**
 * Reads server-sent events until the connection closes. `EventSource` cannot send the token.
 * @param {Response} response
 * @param {(event: any) => void} onEvent
 */
async function readEvents(response, onEvent) {
  if (!response.ok || !response.body) throw await read(response);
  const [reader, decoder] = [response.body.getReader(), new TextDecoder()];
  for (let text = ''; ;) {
    const { done, value } = await reach(reader.read());
    if (done) throw new RequestError('Keyrum closed the live connection. The console tries to reconnect every second.', 'NoResponse');
    const events = (text + decoder.decode(value, { stream: true })).split('\n\n');
    text = events.pop() ?? '';
    for (const event of events) onEvent(JSON.parse(event.slice('data: '.length)));
  }
}

const RECONNECT_MS = 1000;

/** The server sends an event at least every five seconds. A stream that is silent for this long has failed. */
const SILENCE_MS = 15_000;

/**
 * Follows an event stream until `end` aborts. A hidden page disconnects, because browsers allow few connections to a server.
 * @param {string} view
 * @param {() => Record<string, string | number>} query returns the position at which to continue
 * @param {(event: any) => void} onEvent
 * @param {(error: RequestError) => void} onError
 * @param {AbortSignal} end
 */
export async function follow(view, query, onEvent, onError, end) {
  while (!end.aborted) {
    const attempt = new AbortController();
    const signal = AbortSignal.any([end, attempt.signal]);
    document.addEventListener('visibilitychange', () => attempt.abort(), { signal });
    let watchdog = 0;
    signal.addEventListener('abort', () => clearTimeout(watchdog));
    const expectEvent = () => {
      clearTimeout(watchdog);
      watchdog = setTimeout(() => {
        onError(new RequestError(NO_RESPONSE, 'NoResponse'));
        attempt.abort();
      }, SILENCE_MS);
    };
    try {
      if (document.hidden) {
        await new Promise((done) => signal.addEventListener('abort', done));
        continue;
      }
      expectEvent();
      await readEvents(await get(view, query(), { headers: { accept: 'text/event-stream' }, signal }), (event) => {
        expectEvent();
        onEvent(event);
      });
    } catch (error) {
      if (signal.aborted) continue;
      onError(requestError(error));
      attempt.abort();
      await new Promise((done) => setTimeout(done, RECONNECT_MS));
    }
  }
}

/**
 * The credentials that sign the page's KMS requests. With the ARN of a `role`, they only obtain that role's sessions.
 * @typedef {{ accessKey: string, secret: string, session: string, role?: string }} Identity
 */

/** The secret of the default identity, which Keyrum does not check. */
export const PUBLIC_SECRET = 'test';

/** @type {Identity} */
export const identity = { accessKey: 'test', secret: PUBLIC_SECRET, session: '' };

/** Returns whether credentials are real, and not a made-up access key. @param {Identity} signer */
export const hasSecret = ({ secret, session }) => secret !== PUBLIC_SECRET || session !== '';

const utf8 = new TextEncoder();
const hex = (/** @type {ArrayBuffer} */ bytes) => Array.from(new Uint8Array(bytes), (byte) => byte.toString(16).padStart(2, '0')).join('');

/**
 * @param {BufferSource} key
 * @param {string} text
 */
async function mac(key, text) {
  const imported = await crypto.subtle.importKey('raw', key, { name: 'HMAC', hash: 'SHA-256' }, false, ['sign']);
  return crypto.subtle.sign('HMAC', imported, utf8.encode(text));
}

/**
 * @typedef {{ region: string, service: string, headers: Record<string, string>, body: string, signer: Identity,
 *   writes?: boolean, signal?: AbortSignal }} ApiRequest
 */

/**
 * Returns a request's headers with a Signature Version 4 for the path `/`.
 * @param {ApiRequest} request
 * @returns {Promise<Record<string, string>>}
 */
async function sign({ region, service, headers, body, signer: { accessKey, secret, session } }) {
  if (!/^[ -~]*$/.test(accessKey + session)) throw new RequestError('An access key ID and a session token can contain only ASCII characters.');
  const time = `${new Date().toISOString().slice(0, 19).replace(/[-:]/g, '')}Z`;
  const day = time.slice(0, 8);
  const all = { ...headers, 'x-amz-date': time, ...(session && { 'x-amz-security-token': session }) };
  const lines = Object.entries({ ...all, host: location.host }).sort(([one], [other]) => (one < other ? -1 : 1));
  const names = lines.map(([name]) => name).join(';');
  const scope = `${day}/${region}/${service}/aws4_request`;
  // Browsers offer Web Crypto only on localhost and over HTTPS. Elsewhere a declared identity cannot sign.
  let signature = '0'.repeat(64);
  if (globalThis.crypto?.subtle) {
    const digest = async (/** @type {string} */ text) => hex(await crypto.subtle.digest('SHA-256', utf8.encode(text)));
    const canonical = ['POST', '/', '', ...lines.map(([name, value]) => `${name}:${value}`), '', names, await digest(body)].join('\n');
    let key = /** @type {BufferSource} */ (utf8.encode(`AWS4${secret}`));
    for (const part of [day, region, service, 'aws4_request']) key = await mac(key, part);
    signature = hex(await mac(key, ['AWS4-HMAC-SHA256', time, scope, await digest(canonical)].join('\n')));
  }
  return { ...all, authorization: `AWS4-HMAC-SHA256 Credential=${accessKey}/${scope}, SignedHeaders=${names}, Signature=${signature}` };
}

/** @param {ApiRequest} request */
async function signAndSend(request) {
  const response = await send('api', { method: 'POST', headers: await sign(request), body: request.body, signal: request.signal }, request.writes);
  const body = await parse(response, request.writes);
  if (response.ok) return body;
  const error = body.Error ?? body;
  const code = String(error.__type ?? error.Code ?? response.status).replace(/^.*#/, '');
  throw new RequestError(error.message ?? error.Message ?? error.error ?? code, code, {
    unknown: Boolean(request.writes) && response.headers.get('x-keyrum-outcome') === 'unknown',
    transient: response.status >= 500 || code === 'ThrottlingException',
  });
}

/** The errors for a session that has expired, or that a reset has erased. The request was not executed. */
const SESSION_ENDED = /^(ExpiredToken|InvalidClientTokenId|UnrecognizedClient)/;

/** The latest role session, and the identity that it was created for. @type {{ owner: string, signer: Identity } | undefined} */
let roleSession;

/**
 * Sends a request as its signer, or as the signer's role, whose session it creates and renews.
 * @param {ApiRequest} request
 * @returns {Promise<any>}
 */
async function call(request) {
  const { role, ...own } = request.signer;
  if (!role) return signAndSend(request);
  const owner = JSON.stringify(request.signer);
  try {
    if (roleSession?.owner === owner) return await signAndSend({ ...request, signer: roleSession.signer });
  } catch (error) {
    if (!SESSION_ENDED.test(requestError(error).code)) throw error;
  }
  /** @type {Record<string, string>} */
  const action = hasSecret(own) ? { Action: 'AssumeRole', RoleArn: role } : { Action: 'KeyrumCreateSession', Role: role };
  const response = await sts(request.region, { ...action, RoleSessionName: 'console' }, own);
  const { AccessKeyId: accessKey, SecretAccessKey: secret, SessionToken: session } = response.AssumeRoleResponse.AssumeRoleResult.Credentials;
  roleSession = { owner, signer: { accessKey, secret, session } };
  return signAndSend({ ...request, signer: roleSession.signer });
}

/**
 * Calls an STS action.
 * @param {string} region
 * @param {Record<string, string>} parameters
 * @param {Identity} signer
 */
const sts = (region, parameters, signer) => call({
  region, service: 'sts', body: String(new URLSearchParams({ ...parameters, Version: '2011-06-15' })), signer,
  headers: { accept: 'application/json', 'content-type': 'application/x-www-form-urlencoded' },
});

/**
 * Calls a KMS operation. Reads are linearizable whatever the cluster's read mode is, because writes are based on them.
 * Encrypt and Decrypt get what an application gets.
 * @param {string} region
 * @param {string} operation
 * @param {object} input
 * @param {AbortSignal} [signal]
 */
export const kms = (region, operation, input, signal) => call({
  region, service: 'kms', body: JSON.stringify(input), signer: identity, signal, writes: !/^(Describe|Get|List|Encrypt|Decrypt)/.test(operation),
  headers: {
    'content-type': 'application/x-amz-json-1.1', 'x-amz-target': `TrentService.${operation}`,
    ...(!['Encrypt', 'Decrypt'].includes(operation) && { 'x-keyrum-consistency': 'linearizable' }),
  },
}).catch((error) => {
  throw Object.assign(requestError(error), { call: { region, operation, input } });
});

/**
 * Returns the account and ARN behind credentials.
 * @param {string} region
 * @param {Identity} [signer]
 * @returns {Promise<{ Account: string, Arn: string }>}
 */
export async function whoAmI(region, signer = identity) {
  const response = await sts(region, { Action: 'GetCallerIdentity' }, signer);
  return response.GetCallerIdentityResponse.GetCallerIdentityResult;
}

/**
 * Returns the items of all pages of a KMS list operation.
 * @param {string} region
 * @param {string} operation
 * @param {object} input
 * @param {string} member the response member that holds the items
 * @param {AbortSignal} [signal]
 * @returns {Promise<any[]>}
 */
export async function listAll(region, operation, input, member, signal) {
  const items = [];
  let Marker;
  do {
    const page = await kms(region, operation, { ...input, ...(Marker && { Marker }) }, signal);
    items.push(...(page[member] ?? []));
    Marker = page.Truncated ? page.NextMarker : undefined;
  } while (Marker);
  return items;
}
