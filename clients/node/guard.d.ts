declare const _exports: {
    guardFile: typeof guardFile;
    guardWorker: typeof guardWorker;
    setGuard: typeof setGuard;
};
export = _exports;
import { KeyrumError } from './errors.js';
export type Environment = Record<string, string | undefined>;
export type Guard = {
    /**
     * One byte, which the file's worker threads share.
     */
    isOn: Uint8Array;
    /**
     * Whether the test file has ended.
     */
    hasEnded: () => boolean;
    refusal: typeof refusal;
    withDeadEndpoints: typeof withDeadEndpoints;
};
/**
 * Begins to guard the test file that is being loaded.
 * @param {() => boolean} [hasEnded] Returns whether the file has ended, if its process can go on with another one.
 */
declare function guardFile(hasEnded?: () => boolean): void;
/**
 * Guards this worker thread whenever the file that started it is guarded.
 * @param {Uint8Array} isOn
 */
declare function guardWorker(isOn: Uint8Array): void;
/** @param {boolean} isOn */
declare function setGuard(isOn: boolean): void;
/** @param {string} host */
declare function refusal(host: string): KeyrumError;
/**
 * Returns a child's environment with a dead endpoint in place of those of AWS.
 * @param {Environment} env
 * @returns {Environment}
 */
declare function withDeadEndpoints(env: Environment): Environment;
