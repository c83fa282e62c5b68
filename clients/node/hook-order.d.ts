/**
 * @template T
 * @param {T[]} hooks
 * @param {T} hook
 */
export function moveToEnd<T>(hooks: T[], hook: T): void;
/**
 * @template T
 * @param {T[]} hooks
 * @param {T} hook
 */
export function moveToStart<T>(hooks: T[], hook: T): void;
