// A form field for the tags of a new key.

import { h, redraw } from './dom.js';
import { field } from './widgets.js';

/** A character that no tag may contain. Source: AWS General Reference, "Tag naming limits and requirements". */
const FORBIDDEN = /[^\p{L}\p{N}\p{Z}+\-=._:/@]/u;

/**
 * Returns why KMS would reject a tag's key or value, or an empty string. KMS itself responds only with "Invalid tag".
 * @param {'key' | 'value'} kind
 * @param {string} text
 */
export function tagProblem(kind, text) {
  if (kind === 'key' && /^aws:/i.test(text)) return 'Tag keys that start with aws: are reserved for AWS.';
  const [character] = FORBIDDEN.exec(text) ?? [];
  return character ? `The tag ${kind} “${text}” contains ${JSON.stringify(character)}. Use only letters, digits, spaces and + - = . _ : / @` : '';
}

/**
 * Returns a field for a tag's key or value, which rejects what KMS would reject.
 * @param {'key' | 'value'} kind
 * @param {Record<string, any>} [properties]
 */
export function tagInput(kind, properties) {
  const input = h('input', { maxLength: kind === 'key' ? 128 : 256, ...properties });
  const validate = () => input.setCustomValidity(tagProblem(kind, input.value));
  input.addEventListener('input', validate);
  validate();
  return input;
}

/**
 * Returns an editor for `state`. A tag that was typed but not yet added counts too.
 * @param {{ tags: [string, string][], typedTag?: [string, string] }} state
 * @param {() => void} onChange
 */
export function tagEditor(state, onChange) {
  const onkeydown = (/** @type {KeyboardEvent} */ event) => {
    if (event.key !== 'Enter' || !name.value) return;
    event.preventDefault();
    add();
  };
  const oninput = () => {
    state.typedTag = [name.value, value.value];
    name.required = value.value !== '';
  };
  const name = tagInput('key', { value: state.typedTag?.[0] ?? '', oninput, onkeydown });
  const value = tagInput('value', { value: state.typedTag?.[1] ?? '', oninput, onkeydown });
  const list = h('ul', { class: 'rows' });
  const draw = () => redraw(list, state.tags.map((tag) => h('li', null, h('span', null, h('b', null, tag[0]), ` ${tag[1]}`), h('button', {
    type: 'button', class: 'small', 'aria-label': `Remove the tag ${tag[0]}`,
    onclick: () => {
      state.tags = state.tags.filter((other) => other !== tag);
      name.focus();
      draw();
      onChange();
    },
  }, 'Remove'))));
  function moveToList() {
    state.tags = tagsOf(state).map(({ TagKey, TagValue }) => [TagKey, TagValue]);
    name.value = value.value = '';
    oninput();
  }
  function add() {
    if (!name.reportValidity() || !value.reportValidity()) return;
    moveToList();
    name.focus();
    draw();
    onChange();
  }
  oninput();
  if (name.value && name.validity.valid && value.validity.valid) moveToList();
  draw();
  return {
    value: () => tagsOf(state),
    element: h('fieldset', null, h('legend', null, 'Tags'),
      h('div', { class: 'adding' }, field('Tag key', name), field('Tag value', value), h('button', { type: 'button', 'aria-label': 'Add the tag', onclick: add }, 'Add')), list),
  };
}

/**
 * Returns an editor's tags in the API's shape.
 * @param {{ tags: [string, string][], typedTag?: [string, string] }} state
 */
export const tagsOf = ({ tags, typedTag }) => [...new Map([...tags, ...(typedTag?.[0] ? [typedTag] : [])])].map(([TagKey, TagValue]) => ({ TagKey, TagValue }));
