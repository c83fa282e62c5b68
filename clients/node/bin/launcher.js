#!/usr/bin/env node
// The `keyrum` command of the published package, whose binary is in another package.
//
// The binary replaces this process. A parent that forwarded signals would deliver Ctrl-C twice, which makes Keyrum skip
// its graceful shutdown.
'use strict';

const { packagedProgram } = require('../program.js');

const binary = packagedProgram();
if (binary) {
  // @ts-expect-error The function is optional, because Windows lacks it. Keyrum has no binary for Windows.
  process.execve(binary, [binary, ...process.argv.slice(2)], process.env);
} else {
  console.error(
    `keyrum: no binary for ${process.platform}-${process.arch} is installed. Reinstall keyrum with its optional ` +
      'dependencies. If none of them matches this platform, use the container image, or build Keyrum from source',
  );
  process.exitCode = 1;
}
