/**
 * Watches the promises that tests wait for, until the returned function is called.
 * @param {() => (error: unknown) => void} onWait Runs when a wait begins, and returns the listener for its rejection.
 */
export function watchRejections(onWait: () => (error: unknown) => void): Function;
