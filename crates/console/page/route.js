// The address of a view: `#/VIEW/REGION/…?PARAMETERS`. Whatever Back, a reload or a link must restore is kept there.

/**
 * What a view is opened with. The signal aborts when the view is closed.
 * @typedef {{ region: string, path: string[], parameters: URLSearchParams, signal: AbortSignal }} Route
 */

/** @param {string} text */
function decode(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return text;
  }
}

/** Returns the parts of the current address. */
export function currentAddress() {
  const [path, ...query] = location.hash.replace(/^#\/?/, '').split('?');
  const [view, region = '', ...rest] = path.split('/').map(decode);
  return { view: view || 'cluster', region, path: rest, parameters: new URLSearchParams(query.join('?')) };
}

/**
 * Returns an address. Empty parameters are omitted.
 * @param {string[]} path
 * @param {Record<string, string | number | undefined>} [parameters]
 */
export function address(path, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).flatMap(([name, value]) => (value ? [[name, String(value)]] : []))).toString();
  return `#/${path.map(encodeURIComponent).join('/')}${query && `?${query}`}`;
}

/** @param {string} region @param {string} account @param {string} id */
export const keyAddress = (region, account, id) => address(['keys', region, account, id]);

/**
 * Stores parameters in the current address, without reopening the view or adding a history entry.
 * @param {Record<string, string | number | undefined>} changes
 */
export function saveParameters(changes) {
  const { view, region, path, parameters } = currentAddress();
  history.replaceState(null, '', address([view, ...(region ? [region, ...path] : [])], { ...Object.fromEntries(parameters), ...changes }));
}
