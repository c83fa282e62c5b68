// Lets a field for a policy's principal accept a short name, such as role/app. The server resolves the name.

import { requestError, show } from './server.js';

/**
 * Validates a field, and returns a function that gives its principal as a policy names it.
 * @param {HTMLInputElement} input
 * @param {{ region: string, pattern: string, onChange?: () => void }} options `pattern` matches the texts that need no lookup.
 */
export function acceptShortNames(input, { region, pattern, onChange }) {
  let found = { name: '', arn: '' };
  input.addEventListener('input', async () => {
    const name = input.value.trim();
    const isComplete = !input.value || new RegExp(`^(${pattern})$`).test(name);
    input.setCustomValidity(isComplete ? '' : 'The name is being looked up. Try again.');
    onChange?.();
    if (isComplete) return;
    const { arn, problem } = await show('principal', { region, name }).catch((error) => ({ problem: requestError(error).message }));
    if (input.value.trim() !== name) return;
    found = { name, arn: arn ?? name };
    input.setCustomValidity(problem ?? '');
    onChange?.();
  });
  return () => (input.value.trim() === found.name ? found.arn : input.value.trim());
}
