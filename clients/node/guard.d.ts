declare const _exports: {
    guardFile: typeof guardFile;
    guardWorker: typeof guardWorker;
    sendGuarded: typeof sendGuarded;
    setGuard: typeof setGuard;
};
export = _exports;
import { AsyncLocalStorage } from 'node:async_hooks';
import { KeyrumError } from './errors.js';
export type Environment = Record<string, string | undefined>;
export type Guard = {
    isOn: boolean;
    /**
     * Whether the test file has ended.
     */
    hasEnded: () => boolean;
    /**
     * Marks the requests of the SDK.
     */
    inSdk: AsyncLocalStorage<boolean>;
    refusal: typeof refusal;
    withDeadEndpoints: typeof withDeadEndpoints;
};
/**
 * Begins to guard the test file that is being loaded.
 * @param {() => boolean} [hasEnded] Returns whether the file has ended, if its process can go on with another one.
 */
declare function guardFile(hasEnded?: () => boolean): void;
/** Guards this worker thread for the rest of its life. */
declare function guardWorker(): void;
/** @param {boolean} isOn */
declare function setGuard(isOn: boolean): void;
/**
 * Runs a request of the SDK, which may reach AWS through a proxy.
 * @template T
 * @param {() => T} send
 */
declare function sendGuarded<T>(send: () => T): T;
/** @param {string} host */
declare function refusal(host: string): KeyrumError;
/**
 * Returns a child's environment with a dead endpoint in place of those of AWS.
 * @param {Environment} env
 * @returns {Environment}
 */
declare function withDeadEndpoints(env: Environment): Environment;
