declare const _exports: {
    diagnose: typeof diagnose;
    report: typeof report;
};
export = _exports;
/**
 * Returns what the cluster knows about the cause of a failed test. A dead cluster knows nothing.
 * @param {string} endpoint
 * @param {number[]} faults The numbers of the faults that were active when the test failed, but have ended since.
 * @returns {Promise<string[]>}
 */
declare function diagnose(endpoint: string, faults: number[]): Promise<string[]>;
/**
 * Returns the causes, the cluster's recent calls, its faults and the end of its output. A failed query is reported in
 * the text.
 * @param {string} endpoint
 * @param {object} parts
 * @param {string[] | Promise<string[]>} parts.causes
 * @param {string[]} parts.endedFaults Descriptions of the faults whose scopes have ended.
 * @param {string} parts.output
 * @param {string | undefined} parts.project The path of the project file.
 * @param {boolean} parts.isDetailed Whether to show the messages of failed calls, and collapse repeated calls.
 */
declare function report(endpoint: string, { causes: diagnosis, endedFaults, output, project, isDetailed }: {
    causes: string[] | Promise<string[]>;
    endedFaults: string[];
    output: string;
    project: string | undefined;
    isDetailed: boolean;
}): Promise<string>;
