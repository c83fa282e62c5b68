// Writes the commands that are equivalent to the console's actions. Each one names this server and the chosen
// identity, so that it works in a fresh terminal and cannot reach AWS. Secrets come from environment variables.

import { PUBLIC_SECRET, identity } from './server.js';
import { cluster } from './store.js';

/** @import { Identity } from './server.js' */

/**
 * A shell command, or the same action for several tools by their names.
 * @typedef {string | Record<string, string>} Command
 */

/** A value that a command reads from a variable. */
export class Variable {
  /**
   * @param {string} name
   * @param {boolean} [fromEnvironment] false for the result of an earlier call
   */
  constructor(name, fromEnvironment = true) {
    this.name = name;
    this.fromEnvironment = fromEnvironment;
  }

  shell() {
    return this.fromEnvironment ? `"\${${this.name}:?}"` : `"$${this.name}"`;
  }

  python() {
    return this.fromEnvironment ? `os.environ["${this.name}"]` : this.name.toLowerCase();
  }
}

/** Binary data that a command reads from a file. */
export class InputFile extends Variable {
  shell() {
    return `fileb://${this.name}`;
  }

  python() {
    return `open("${this.name}", "rb").read()`;
  }
}

/**
 * A KMS request. `save` stores a member of the response in a variable for later requests, and `write` names a binary
 * member and the file to store it in.
 * @typedef {{ region: string, operation: string, input: Record<string, any>, save?: [Variable, string[]], write?: [string, string] }} Call
 */

/** Quotes a word for the shell. @param {string} text */
export const quoted = (text) => (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`);

const dashed = (/** @type {string} */ name) => name.replace(/(?<=[a-z0-9])(?=[A-Z])/g, '-').toLowerCase();

/** Returns an identity's credentials, by the names of their environment variables. @param {Identity} signer */
const credentials = ({ accessKey, secret, session, role }) => ({
  AWS_ACCESS_KEY_ID: role ? new Variable('ACCESS_KEY_ID') : accessKey,
  AWS_SECRET_ACCESS_KEY: secret === PUBLIC_SECRET && !role ? PUBLIC_SECRET : new Variable('SECRET_ACCESS_KEY'),
  // An empty value hides the session token of a real account.
  AWS_SESSION_TOKEN: session || role ? new Variable('SESSION_TOKEN') : '',
});

/**
 * Returns a value as one shell word, with JSON for a list or a structure.
 * @param {any} value
 */
function shellWord(value) {
  if (value instanceof Variable) return value.shell();
  if (typeof value !== 'object') return quoted(String(value));
  const members = Object.entries(value);
  if (!members.some(([, member]) => member instanceof Variable)) return quoted(JSON.stringify(value));
  const words = members.map(([name, member], nth) => {
    const start = `${nth ? ',' : '{'}${JSON.stringify(name)}:`;
    return member instanceof Variable ? `${quoted(`${start}"`)}${member.shell()}'"'` : quoted(start + JSON.stringify(member));
  });
  return `${words.join('')}'}'`;
}

/**
 * Returns whether an option cannot carry a text. The AWS CLI reads a leading dash as another option and a URL as a
 * document to load, and a terminal acts on control characters.
 * @param {any} value
 */
const needsJson = (value) => typeof value === 'string' && /^(-|(fileb?|https?):\/\/)|[^\P{Cc}\n]/u.test(value);

/**
 * Returns an AWS CLI command for this server.
 * @param {string} region
 * @param {string} words the service, the operation and its options
 * @param {Identity} [signer]
 */
export function aws(region, words, signer = identity) {
  const variables = Object.entries(credentials(signer)).map(([name, value]) => `${name}=${value && shellWord(value)}`);
  return `${variables.join(' ')} aws ${words} --region ${quoted(region)} --endpoint-url ${quoted(location.origin)}`;
}

/** Returns the AWS CLI options for a request's members. @param {Record<string, any>} input */
export function awsOptions(input) {
  const members = Object.entries(input);
  const options = members.filter(([, value]) => !needsJson(value)).map(([name, value]) => {
    if (typeof value === 'boolean') return `--${value ? '' : 'no-'}${dashed(name)}`;
    return `--${dashed(name)}${value instanceof Variable ? '=' : ' '}${shellWord(value)}`;
  });
  const asJson = members.filter(([, value]) => needsJson(value));
  return [...options, ...(asJson.length ? [`--cli-input-json ${shellWord(Object.fromEntries(asJson))}`] : [])].join(' ');
}

/** @param {Call} call */
function awsCall({ region, operation, input, save, write }) {
  const words = `kms ${dashed(operation)} ${awsOptions(input)}`;
  if (write) return `${aws(region, `${words} --query ${write[0]} --output text`)} | base64 -d > ${write[1]}`;
  return save ? `${save[0].name}=$(${aws(region, `${words} --query ${save[1].join('.')} --output text`)})` : aws(region, words);
}

/**
 * @param {any} value
 * @returns {string}
 */
function python(value) {
  if (value instanceof Variable) return value.python();
  if (typeof value === 'boolean') return value ? 'True' : 'False';
  if (Array.isArray(value)) return `[${value.map(python).join(', ')}]`;
  if (typeof value === 'object') return `{${Object.entries(value).map(([name, member]) => `${python(name)}: ${python(member)}`).join(', ')}}`;
  // Python reads JSON's strings and numbers as the same values.
  return JSON.stringify(value);
}

/** @param {Call[]} calls */
function botoProgram(calls) {
  const signer = Object.entries(credentials(identity)).filter(([, value]) => value).map(([name, value]) => `${name.toLowerCase()}=${python(value)}`);
  const body = calls.flatMap(({ region, operation, input, save, write }, nth) => {
    const client = `kms = boto3.client("kms", region_name=${python(region)}, endpoint_url=${python(location.origin)}, ${signer.join(', ')})`;
    const call = `kms.${dashed(operation).replaceAll('-', '_')}(${Object.entries(input).map(([name, value]) => `${name}=${python(value)}`).join(', ')})`;
    const plain = write ? `data = ${call}[${python(write[0])}]\nopen(${python(write[1])}, "wb").write(data)` : call;
    return [
      ...(region === calls[nth - 1]?.region ? [] : [client]),
      save ? `${save[0].python()} = ${call}${save[1].map((member) => `[${python(member)}]`).join('')}` : plain,
    ];
  }).join('\n');
  return `import boto3${body.includes('os.environ[') ? ', os' : ''}\n${body}`;
}

/**
 * Returns KMS requests for the AWS CLI and for boto3.
 * @param {...Call} calls
 */
export const kmsCommand = (...calls) => ({ 'AWS CLI': calls.map(awsCall).join(' &&\n'), boto3: botoProgram(calls) });

/**
 * Returns a `keyrum` command that controls this cluster.
 * @param {...string} words
 */
export function keyrumCommand(...words) {
  const target = cluster.hasControlApi ? ['--endpoint', location.origin] : ['--data', cluster.directory];
  return `keyrum ${[...words, ...target].map(quoted).join(' ')}`;
}

/**
 * Returns a `keyrum` command that needs this cluster's data directory.
 * @param {string} subcommand
 * @param {string[]} operands
 * @param {string[]} options each in the form `--name=value`
 */
export function keyrumDataCommand(subcommand, operands, options) {
  const all = [...options, `--data=${cluster.directory}`];
  const words = operands.some((operand) => operand.startsWith('-')) ? [...all, '--', ...operands] : [...operands, ...all];
  return `keyrum ${subcommand} ${words.map(quoted).join(' ')}`;
}
