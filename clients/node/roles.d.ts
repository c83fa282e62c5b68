/**
 * One choice of a role, or of none. A stale `session` is kept, so that a child is rejected instead of being root.
 */
export type Selection = {
    role?: string | null;
    sourceArn?: string;
    session?: Session;
    valid?: Promise<Session>;
};
/** The roles that are selected for one cluster. The latest selection is in effect. */
export class Roles {
    /**
     * Returns the roles of the cluster at an endpoint, if a role is in effect there.
     * @param {string | undefined} endpoint
     */
    static at(endpoint: string | undefined): Roles | undefined;
    /**
     * @param {(role: string, sourceArn?: string) => Promise<Session>} createSession
     * @param {Selection} initial
     */
    constructor(createSession: (role: string, sourceArn?: string) => Promise<Session>, initial: Selection);
    selections: Selection[];
    /**
     * Puts a role into effect, or fails without a change.
     * @param {Selection} selection
     */
    select(selection: Selection): Promise<void>;
    /** @param {(selection: Selection) => boolean} hasEnded */
    remove(hasEnded: (selection: Selection) => boolean): Promise<void>;
    /**
     * Replaces the sessions, after the cluster has started, stopped or changed its state.
     * @param {string | undefined} endpoint
     */
    expire(endpoint: string | undefined): Promise<void>;
    /** Returns a valid session of the role that is in effect. */
    session(): Promise<Session | undefined>;
    /** The environment variables with the latest session. */
    get variables(): {
        AWS_ACCESS_KEY_ID: string;
        AWS_SECRET_ACCESS_KEY: string;
        AWS_SESSION_TOKEN: string;
    } | undefined;
    /** Puts the session into this process's environment, if that points at the cluster. */
    export(): void;
    /** Removes the session from this process's environment. */
    withdraw(): void;
    #private;
}
/** @param {Session} session */
export function sessionVariables({ accessKeyId, secretAccessKey, sessionToken }: Session): {
    AWS_ACCESS_KEY_ID: string;
    AWS_SECRET_ACCESS_KEY: string;
    AWS_SESSION_TOKEN: string;
};
import type { Session } from './index.js';
