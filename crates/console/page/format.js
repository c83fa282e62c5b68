// Formats times, durations and counts. Every time is in UTC and names its zone.

/**
 * Returns a date and time, such as 2026-01-31 12:00:00 UTC.
 * @param {number} ms
 */
export const moment = (ms) => (Number.isNaN(new Date(ms).getTime()) ? '–' : `${day(ms)} ${clock(ms)}`);

/** Returns the date alone. @param {number} ms */
export const day = (ms) => new Date(ms).toISOString().slice(0, 10);

/**
 * Formats a timestamp of the KMS API.
 * @param {number | undefined} seconds
 */
export const date = (seconds) => (seconds === undefined ? '–' : moment(seconds * 1000));

/**
 * Returns the time of day.
 * @param {number} ms
 * @param {boolean} [precise] whether to include milliseconds
 */
export const clock = (ms, precise = false) => `${new Date(ms).toISOString().slice(11, precise ? 23 : 19)} UTC`;

/**
 * Returns a duration in its largest units.
 * @param {number} ms
 */
export function duration(ms) {
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 10_000) return `${(ms / 1000).toFixed(1)} s`;
  const seconds = Math.round(ms / 1000);
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 86_400) return `${Math.floor(seconds / 3600)} h ${Math.floor((seconds % 3600) / 60)} min`;
  const days = Math.floor(seconds / 86_400);
  return days === 1 ? '1 day' : `${count(days)} days`;
}

/** @param {number} number */
export const count = (number) => number.toLocaleString('en-US');

/**
 * Returns a count with its noun.
 * @param {number} number
 * @param {string} singular
 * @param {string} [plural]
 */
export const many = (number, singular, plural = `${singular}s`) => `${count(number)} ${number === 1 ? singular : plural}`;

/** Turns `KeyCreated` or `wait_days` into lower-case words. @param {string} name */
export const spaced = (name) => name.replace(/(?<=[a-z])(?=[A-Z])|_/g, ' ').toLowerCase();

/** Turns `KeyCreated` into `Key created`. @param {string} name */
export const sentence = (name) => spaced(name).replace(/^./, (first) => first.toUpperCase());
