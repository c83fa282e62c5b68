/**
 * Replaces the variables of each new child process, until the returned function is called.
 * @param {(pairs: string[]) => string[]} childVariables
 */
export function interceptChildren(childVariables: (pairs: string[]) => string[]): () => void;
export namespace latestChild {
    let startedAt: number;
}
