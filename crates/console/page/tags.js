// A form field for the tags of a new key.

import { h, redraw } from './dom.js';
import { field } from './widgets.js';

/** Returns a field for a tag's key, which rejects the prefix that AWS reserves. @param {Record<string, any>} properties */
export function tagKeyInput(properties) {
  const input = h('input', { maxLength: 128, ...properties });
  input.addEventListener('input', () => input.setCustomValidity(/^aws:/i.test(input.value) ? 'Tag keys that start with aws: are reserved for AWS.' : ''));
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
  const name = tagKeyInput({ value: state.typedTag?.[0] ?? '', oninput, onkeydown });
  const value = h('input', { maxLength: 256, value: state.typedTag?.[1] ?? '', oninput, onkeydown });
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
  function add() {
    if (!name.reportValidity()) return;
    state.tags = tagsOf(state).map(({ TagKey, TagValue }) => [TagKey, TagValue]);
    name.value = value.value = '';
    oninput();
    name.focus();
    draw();
    onChange();
  }
  state.tags = tagsOf(state).map(({ TagKey, TagValue }) => [TagKey, TagValue]);
  if (name.value) name.value = value.value = '';
  oninput();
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
