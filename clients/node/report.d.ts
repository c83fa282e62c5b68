declare const _exports: {
    diagnose: typeof diagnose;
    format: typeof format;
};
export = _exports;
export type Section = {
    title: string;
    lines: string[];
};
/**
 * Returns the cluster's sections about a failed test. A failed query is reported in a section.
 * @param {string} endpoint
 * @param {unknown[]} errors The test's errors.
 * @param {number[]} faults The numbers of the faults that were active when the test failed, but have ended since.
 * @returns {Promise<Section[]>}
 */
declare function diagnose(endpoint: string, errors: unknown[], faults: number[]): Promise<Section[]>;
/**
 * Returns the text of the sections that have lines.
 * @param {Section[]} sections
 */
declare function format(sections: Section[]): string;
