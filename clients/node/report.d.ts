/**
 * Returns the cluster's recent calls, its faults and the end of its output. A failed query is reported in the text.
 * @param {string} endpoint
 * @param {string[]} endedFaults Descriptions of the faults whose scopes have ended.
 * @param {string} output
 */
export function report(endpoint: string, endedFaults: string[], output: string): Promise<string>;
