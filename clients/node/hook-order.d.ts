declare const _exports: {
    moveToEnd: typeof moveToEnd;
    moveToStart: typeof moveToStart;
};
export = _exports;
/**
 * @template T
 * @param {T[]} hooks
 * @param {T} hook
 */
declare function moveToStart<T>(hooks: T[], hook: T): void;
/**
 * @template T
 * @param {T[]} hooks
 * @param {T} hook
 */
declare function moveToEnd<T>(hooks: T[], hook: T): void;
