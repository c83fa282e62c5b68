export { Roles };
export { sessionVariables };
import type { Session } from './index.js';
export type Environment = Record<string, string | undefined>;
export type Issued = {
    session: Session;
    path: string;
};
export type Selection = {
    role?: string | null;
    sourceArn?: string;
    latest?: Issued;
    valid?: Promise<Issued>;
};
/** The roles that are selected for one cluster. The latest selection is in effect. */
declare class Roles {
    #private;
    selections: Selection[];
    /**
     * @param {(role: string, sourceArn?: string) => Promise<Issued>} createSession
     * @param {Selection} initial
     */
    constructor(createSession: (role: string, sourceArn?: string) => Promise<Issued>, initial: Selection);
    /**
     * Returns the roles of the cluster at an endpoint, if a role is in effect there.
     * @param {string | undefined} endpoint
     */
    static at(endpoint: string | undefined): Roles | undefined;
    /**
     * Returns the URL at which a client of this process must call an endpoint now.
     * @param {string} endpoint
     */
    static currentUrl(endpoint: string): string;
    /**
     * Returns the changes that remove the role URLs from an environment while `asRole(null)` is in effect.
     * @param {Environment} env
     * @returns {Record<string, string>}
     */
    static suspendedUrls(env: Environment): Record<string, string>;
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
    /** Whether a role is in effect. */
    get isActive(): boolean;
    /**
     * Returns the variables of an environment that point at the cluster, each with a role's path.
     * @param {Environment} env
     * @param {string} path
     * @returns {Record<string, string>}
     */
    urls(env: Environment, path: string): Record<string, string>;
    /**
     * Returns the variables that give an environment the URL and the latest session of the role in effect.
     * @param {Environment} env
     * @returns {Record<string, string>}
     */
    variables(env: Environment): Record<string, string>;
    /**
     * Returns the changes to a child's environment, which may be older than the selection or have been edited.
     * @param {Environment} env
     * @returns {Environment}
     */
    childVariables(env: Environment): Environment;
    /** Puts the URL and the session into this process's environment, if that points at the cluster. */
    export(): void;
    /** Removes the URL and the session from this process's environment. */
    withdraw(): void;
}
/** @param {Session} session */
declare function sessionVariables({ accessKeyId, secretAccessKey, sessionToken }: Session): {
    AWS_ACCESS_KEY_ID: string;
    AWS_SECRET_ACCESS_KEY: string;
    AWS_SESSION_TOKEN: string;
};
