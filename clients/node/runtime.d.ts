declare const _exports: {
    requireNode: typeof requireNode;
};
export = _exports;
declare function requireNode(): void;
