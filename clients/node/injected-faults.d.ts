export { InjectedFaults };
import { PendingWarnings } from './warnings.js';
import type { Cluster, FaultScope } from './index.js';
export type Injected = {
    number: number;
    warning?: string;
};
export type Callback = ((scope: FaultScope) => unknown) | undefined;
/** @import { Cluster, FaultScope, Scope } from './index.js' */
/** @typedef {{ number: number, warning?: string }} Injected The response to an injection. */
/** @typedef {((scope: FaultScope) => unknown) | undefined} Callback */
declare class InjectedFaults {
    #private;
    warnings: PendingWarnings;
    /**
     * @param {Pick<Cluster, 'endpoint' | 'isRunning' | 'faults'>} cluster
     * @param {() => unknown} currentServer Returns a value that changes when the cluster is stopped or started.
     */
    constructor(cluster: Pick<Cluster, 'endpoint' | 'isRunning' | 'faults'>, currentServer: () => unknown);
    /** Forgets the faults that have ended. */
    forget(): void;
    /**
     * Returns the numbers of the faults whose callbacks these errors have left.
     * @param {any[]} [errors] By default, the latest such error.
     */
    interruptedBy(errors?: any[]): number[];
    /**
     * Runs the scope of a fault whose number may be reused.
     * @param {Injected} injected
     * @param {string} kind
     * @param {boolean} mustMatch Whether to warn if the fault has had no effect when the scope ends.
     * @param {Callback} callback
     */
    runReusable(injected: Injected, kind: string, mustMatch: boolean, callback: Callback): Promise<any>;
    /**
     * Runs the scope of a fault. It clears the fault's number only if no later scope has that number.
     * @param {Injected} injected
     * @param {() => Promise<boolean>} isActive Returns false if the number may belong to another fault by now.
     * @param {Callback} callback
     */
    run({ number, warning }: Injected, isActive: () => Promise<boolean>, callback: Callback): Promise<any>;
}
