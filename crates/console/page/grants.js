// The dialogs that create and revoke a key's grants.

import { kmsCommand } from './commands.js';
import { afterReading, openDialog, openKmsDialog } from './dialog.js';
import { h } from './dom.js';
import { grantInWords, grantName, listedKey } from './key-details.js';
import { PRINCIPAL } from './policy.js';
import { acceptShortNames } from './principal-input.js';
import { RequestError, kms, requestError } from './server.js';
import { pairs } from './whatif.js';
import { check, field } from './widgets.js';

/** @import { Subject } from './actions.js' */

/** @param {Subject} subject */
export const addGrant = (subject) => afterReading(async (signal) => {
  const { region, key: KeyId } = subject;
  /** @type {{ grant_operations: string[], spec: string }} */
  const { grant_operations: offered, spec } = await listedKey(subject, signal);
  const [grantee, retiring] = [true, false].map((required) => h('input', { required, spellcheck: false }));
  const [granteeArn, retiringArn] = [grantee, retiring].map((input) => acceptShortNames(input, { region, pattern: PRINCIPAL, onChange: () => update() }));
  const boxes = offered.toSorted().map((value) => h('input', { type: 'checkbox', value }));
  const name = h('input', { maxLength: 256, pattern: '[a-zA-Z0-9:\\/_\\-]+', spellcheck: false });
  const context = h('textarea', { rows: 2, class: 'code', spellcheck: false });

  /** Returns the request. Throws if the encryption context cannot be read. */
  function call() {
    const subset = pairs(context.value);
    const input = {
      KeyId, GranteePrincipal: granteeArn(), Operations: boxes.filter(({ checked }) => checked).map(({ value }) => value),
      ...(name.value && { Name: name.value }), ...(retiringArn() && { RetiringPrincipal: retiringArn() }),
      ...(subset.length && { Constraints: { EncryptionContextSubset: Object.fromEntries(subset) } }),
    };
    return { region, operation: 'CreateGrant', input };
  }

  const update = openDialog({
    title: 'Add a grant', verb: 'Add', large: true, words: 'A grant allows one principal some operations on this key, without a change to the key policy.',
    body: [
      field('Grantee', grantee, 'A name such as role/app, or an ARN'),
      h('fieldset', { class: 'operations' }, h('legend', null, 'Operations'), boxes.map((box) => check(box, box.value))),
      spec === 'SYMMETRIC_DEFAULT' && field('Encryption context', context, 'Optional. One name=value pair per line. A request must include all of them'),
      h('div', { class: 'adding' }, field('Name', name, 'Optional. Letters, digits, and : / _ -'), field('Retiring principal', retiring, 'Optional')),
    ],
    command: () => {
      try {
        return kmsCommand(call());
      } catch (error) {
        return void requestError(error);
      }
    },
    run: async () => {
      const { operation, input } = call();
      if (!input.Operations.length) throw new RequestError('Choose at least one operation.');
      await kms(region, operation, input);
      return 'Grant created';
    },
  });
});

/**
 * @param {Subject} subject
 * @param {any} grant
 */
export const revokeGrant = ({ region, key: KeyId }, grant) => openKmsDialog({
  region, title: `Revoke the grant ${grantName(grant)}?`, words: 'The grantee loses the permissions that this grant gives.', body: grantInWords(grant),
  verb: 'Revoke', danger: true, done: 'Grant revoked', operation: 'RevokeGrant', input: () => ({ KeyId, GrantId: grant.GrantId }),
});
