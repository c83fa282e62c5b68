export { InjectedFaults };
import type { Cluster, FaultScope } from './index.js';
/** @import { Cluster, FaultScope } from './index.js' */
declare class InjectedFaults {
    #private;
    /**
     * @param {Pick<Cluster, 'endpoint' | 'isRunning'>} cluster
     * @param {() => unknown} currentServer Returns a value that changes when the cluster is stopped or started.
     */
    constructor(cluster: Pick<Cluster, 'endpoint' | 'isRunning'>, currentServer: () => unknown);
    /** Forgets the faults that have ended. */
    forget(): void;
    /**
     * Returns the numbers of the faults whose callbacks these errors have left.
     * @param {any[]} [errors] By default, the latest such error.
     */
    interruptedBy(errors?: any[]): number[];
    /**
     * Runs the scope of a fault, which clears that fault when it ends.
     * @param {number} number
     * @param {((scope: FaultScope) => unknown) | undefined} callback
     */
    run(number: number, callback: ((scope: FaultScope) => unknown) | undefined): Promise<any>;
}
