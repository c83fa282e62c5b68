// What the page asks of its server: what the cluster looks like, and KMS calls signed by whom the person chose.

/** @returns {HTMLMetaElement} */
const tokenPlace = () => /** @type {HTMLMetaElement} */ (document.querySelector('meta[name="keyrum-token"]'));

let token = tokenPlace().content;

/** Whether the server lets this page do things, and not only show them. */
export const mayAct = /** @type {HTMLMetaElement | null} */ (document.querySelector('meta[name="keyrum-may"]'))?.content !== 'look';

/** Shows the server who runs it, where that takes a token. It ends with the browser's tab. */
const OPERATOR = 'keyrum-operator';

/** @param {string} shown */
export const showOperator = (shown) => sessionStorage.setItem(OPERATOR, shown.trim());

/** Why something was not done, in words for the person. */
export class Refusal extends Error {
  /**
   * @param {string} message
   * @param {string} [code]
   * @param {boolean} [unknown]
   */
  constructor(message, code = '', unknown = false) {
    super(message);
    this.code = code;
    /** Whether it may have been done, or may be done later. */
    this.unknown = unknown;
  }
}

/** Is told after each question whether the server answers. @type {(answers: boolean) => void} */
let listener = () => {};

/** @param {typeof listener} told */
export const onAnswer = (told) => {
  listener = told;
};

/**
 * Notes whether the server answers.
 * @template T
 * @param {Promise<T>} answer
 * @param {boolean} [acts]
 */
async function reach(answer, acts = false) {
  try {
    const reached = await answer;
    listener(true);
    return reached;
  } catch (error) {
    if (!(error instanceof TypeError)) throw error;
    listener(false);
    throw new Refusal('Keyrum is not responding. Check that it is still running.', 'NoAnswer', acts);
  }
}

/**
 * @param {string} path
 * @param {RequestInit} init
 * @returns {Promise<Response>}
 */
async function send(path, init) {
  const operator = sessionStorage.getItem(OPERATOR);
  const shown = () => ({ ...init, headers: { ...init.headers, 'x-keyrum-console': token, ...(operator && { 'x-keyrum-operator': operator }) } });
  const acts = init.method === 'POST';
  const sent = token;
  const answer = await reach(fetch(path, shown()), acts);
  if (answer.status !== 403) return answer;
  await reach(refreshToken(), acts);
  // A concurrent request may have refreshed it first, so it is compared with the token that was sent.
  if (token === sent) return answer;
  return reach(fetch(path, shown()), acts);
}

/** A server that was started again has another token, which is in its page. */
async function refreshToken() {
  const page = new DOMParser().parseFromString(await (await fetch('./')).text(), 'text/html');
  const found = /** @type {HTMLMetaElement | null} */ (page.querySelector('meta[name="keyrum-token"]'))?.content;
  if (found) token = found;
}

/**
 * @param {Response} answer
 * @returns {Promise<any>}
 */
async function read(answer) {
  const body = await answer.json();
  if (!answer.ok) throw new Refusal(body.error ?? body.message ?? `HTTP status ${answer.status}`, String(answer.status));
  return body;
}

/**
 * @param {string} what
 * @param {Record<string, string | number>} query
 * @param {RequestInit} [init]
 */
function get(what, query, init) {
  const pairs = Object.entries(query).map(([name, value]) => [name, String(value)]);
  const text = new URLSearchParams(pairs).toString();
  return send(text ? `${what}?${text}` : what, { ...init, method: 'GET' });
}

/**
 * Something to show.
 * @param {string} what
 * @param {Record<string, string | number>} [query]
 */
export const show = async (what, query = {}) => read(await get(what, query));

/**
 * Reads server-sent events, each of one line, up to a break. The browser's own reader of them cannot show the token.
 * @param {Response} answer
 * @param {(told: any) => void} tell
 */
async function hear(answer, tell) {
  if (!answer.ok || !answer.body) throw await read(answer);
  const [reader, decoder] = [answer.body.getReader(), new TextDecoder()];
  for (let text = ''; ;) {
    const { done, value } = await reach(reader.read());
    if (done) throw new Refusal('Keyrum closed the live connection. The console tries to reconnect every second.');
    const events = (text + decoder.decode(value, { stream: true })).split('\n\n');
    text = events.pop() ?? '';
    for (const event of events) tell(JSON.parse(event.slice('data: '.length)));
  }
}

/** After a break. */
const AGAIN_MS = 1000;

/**
 * Has something told whenever it changes, while the page is seen: a browser has few connections to a server.
 * @param {string} what
 * @param {() => Record<string, string | number>} query from where it goes on
 * @param {(told: any) => void} tell
 * @param {(why: Refusal) => void} fail
 * @returns {() => void} ends it
 */
export function follow(what, query, tell, fail) {
  const end = new AbortController();
  (async () => {
    while (!end.signal.aborted) {
      const turned = new AbortController();
      document.addEventListener('visibilitychange', () => turned.abort(), { once: true });
      const signal = AbortSignal.any([end.signal, turned.signal]);
      try {
        if (document.hidden) await new Promise((done) => signal.addEventListener('abort', done));
        else await hear(await get(what, query(), { headers: { accept: 'text/event-stream' }, signal }), tell);
      } catch (error) {
        if (signal.aborted) continue;
        if (!(error instanceof Refusal)) throw error;
        fail(error);
        await new Promise((done) => setTimeout(done, AGAIN_MS));
      }
    }
  })();
  return () => end.abort();
}

/**
 * Something to do to the cluster.
 * @param {string} what
 * @param {object} body
 */
export async function act(what, body) {
  return read(await send(what, { method: 'POST', body: JSON.stringify(body) }));
}

/**
 * Who the page's KMS calls are from. Kept in memory alone.
 * @typedef {{ accessKey: string, secret: string, session: string }} Identity
 */

/** @type {Identity} */
export const identity = { accessKey: 'test', secret: 'test', session: '' };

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
 * Signature Version 4 of a request to the endpoint's own path, without a query.
 * @param {{ region: string, service: string, headers: Record<string, string>, body: string }} request
 * @returns {Promise<Record<string, string>>} its headers
 */
async function signed({ region, service, headers, body }) {
  const time = `${new Date().toISOString().slice(0, 19).replace(/[-:]/g, '')}Z`;
  const day = time.slice(0, 8);
  const all = { ...headers, 'x-amz-date': time, ...(identity.session && { 'x-amz-security-token': identity.session }) };
  const lines = Object.entries({ ...all, host: location.host }).sort(([one], [other]) => (one < other ? -1 : 1));
  const names = lines.map(([name]) => name).join(';');
  const scope = `${day}/${region}/${service}/aws4_request`;
  // Browsers offer it to pages of this machine and of HTTPS. Elsewhere an identity that is declared cannot sign.
  let signature = '0'.repeat(64);
  if (globalThis.crypto?.subtle) {
    const digest = async (/** @type {string} */ text) => hex(await crypto.subtle.digest('SHA-256', utf8.encode(text)));
    const canonical = ['POST', '/', '', ...lines.map(([name, value]) => `${name}:${value}`), '', names, await digest(body)].join('\n');
    let key = /** @type {BufferSource} */ (utf8.encode(`AWS4${identity.secret}`));
    for (const part of [day, region, service, 'aws4_request']) key = await mac(key, part);
    signature = hex(await mac(key, ['AWS4-HMAC-SHA256', time, scope, await digest(canonical)].join('\n')));
  }
  const authorization = `AWS4-HMAC-SHA256 Credential=${identity.accessKey}/${scope}, SignedHeaders=${names}, Signature=${signature}`;
  return { ...all, authorization };
}

/**
 * @param {string} region
 * @param {string} service
 * @param {Record<string, string>} headers
 * @param {string} body
 */
async function call(region, service, headers, body) {
  const answer = await send('api', { method: 'POST', headers: await signed({ region, service, headers, body }), body });
  const text = await answer.text();
  const read = text ? JSON.parse(text) : {};
  if (answer.ok) return read;
  const error = read.Error ?? read;
  const code = String(error.__type ?? error.Code ?? answer.status).replace(/^.*#/, '');
  const unknown = answer.headers.get('x-keyrum-outcome') === 'unknown';
  throw new Refusal(error.message ?? error.Message ?? code, code, unknown);
}

/**
 * A KMS operation.
 * @param {string} region
 * @param {string} operation
 * @param {object} input
 */
export const kms = (region, operation, input) => call(region, 'kms', {
  'content-type': 'application/x-amz-json-1.1',
  'x-amz-target': `TrentService.${operation}`,
}, JSON.stringify(input));

/**
 * Who the identity is, as the service sees it.
 * @param {string} region
 * @returns {Promise<{ Account: string, Arn: string }>}
 */
export async function whoAmI(region) {
  const body = 'Action=GetCallerIdentity&Version=2011-06-15';
  const answer = await call(region, 'sts', { accept: 'application/json', 'content-type': 'application/x-www-form-urlencoded' }, body);
  return answer.GetCallerIdentityResponse.GetCallerIdentityResult;
}

/**
 * All pages of a list.
 * @param {string} region
 * @param {string} operation
 * @param {object} input
 * @param {string} list
 * @returns {Promise<any[]>}
 */
export async function all(region, operation, input, list) {
  const found = [];
  let Marker;
  do {
    const page = await kms(region, operation, { ...input, ...(Marker && { Marker }) });
    found.push(...(page[list] ?? []));
    Marker = page.Truncated ? page.NextMarker : undefined;
  } while (Marker);
  return found;
}

export const quoted = (/** @type {string} */ text) => (/^[\w@%+=:,./-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

const dashed = (/** @type {string} */ name) => name.replace(/(?<=[a-z0-9])(?=[A-Z])/g, '-').toLowerCase();

/**
 * A KMS call as others make it: a line for the AWS CLI, and one for boto3.
 * @param {string} region
 * @param {string} operation
 * @param {Record<string, any>} input
 */
export const lines = (region, operation, input) => ({ 'AWS CLI': awsLine(region, operation, input), boto3: botoLine(region, operation, input) });

/**
 * @param {any} value
 * @returns {string}
 */
function python(value) {
  if (typeof value === 'boolean') return value ? 'True' : 'False';
  if (Array.isArray(value)) return `[${value.map(python).join(', ')}]`;
  if (value && typeof value === 'object') return `{${Object.entries(value).map(([name, one]) => `${python(name)}: ${python(one)}`).join(', ')}}`;
  // What JSON writes for a text or a number, Python reads as such.
  return JSON.stringify(value);
}

/**
 * @param {string} region
 * @param {string} operation
 * @param {Record<string, any>} input
 */
function botoLine(region, operation, input) {
  const words = Object.entries(input).map(([name, value]) => `${name}=${python(value)}`);
  return `boto3.client("kms", region_name="${region}").${dashed(operation).replaceAll('-', '_')}(${words.join(', ')})`;
}

/**
 * @param {string} region
 * @param {string} operation
 * @param {Record<string, any>} input
 */
function awsLine(region, operation, input) {
  const words = Object.entries(input).map(([name, value]) => {
    if (value === true) return `--${dashed(name)}`;
    if (value === false) return `--no-${dashed(name)}`;
    return `--${dashed(name)} ${quoted(typeof value === 'object' ? JSON.stringify(value) : String(value))}`;
  });
  return ['aws kms', dashed(operation), ...words, `--region ${region}`].join(' ');
}
