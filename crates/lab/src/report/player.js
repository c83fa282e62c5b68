'use strict';
// Plays the run: what each node was, and what was on its way, at one moment. `page` is what the page's other
// drawings know. Times are microseconds of the run.
function player(page) {
  const { data, nodeRows, families, faults, untilOf, hits, hitOf, moment, fit } = page;
  const byId = (id) => document.getElementById(id);
  const box = byId('player'), stage = byId('stage'), strip = byId('strip'), seek = byId('seek');
  const { hosts = [], roles = [], logs = [], messages } = data.motion;
  const count = messages?.after.length ?? 0;
  if (!nodeRows.some((row) => row.seen.length)) {
    box.hidden = true;
    return { show() {}, draw() {} };
  }
  box.classList.toggle('still', !count);
  box.classList.toggle('logless', !logs.length);
  box.classList.toggle('alone', !families.size);

  // ---- what was when

  const LOST = 10e3;                  // A message that never arrives is shown for so long.
  const LONG = 400e3;                 // Those that take longer are looked at one by one.
  const sent = new Float64Array(count), ends = new Float64Array(count), long = [];
  for (let i = 0, at = 0; i < count; i++) {
    at += messages.after[i] * 1e3;
    sent[i] = at;
    ends[i] = at + (messages.took[i] < 0 ? LOST : Math.max(1, messages.took[i]) * 1e3);
    if (ends[i] - at > LONG) long.push(i);
  }
  const nodes = nodeRows.map((row) => ({ ...row, host: hosts.indexOf(row.name), roles: [], logs: [] }));
  for (const [at, host, role] of roles) {
    nodes.find((node) => node.host === host)?.roles.push({ from: at * 1e3, role });
  }
  for (const [at, host, log] of logs) {
    nodes.find((node) => node.host === host)?.logs.push({ from: at * 1e3, ...log });
  }
  const last = (list, at) => {
    let low = 0, high = list.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (list[middle].from <= at) low = middle + 1; else high = middle;
    }
    return list[low - 1];
  };
  const isStopped = (node, at) =>
    faults.some((fault) => fault.stops && fault.from <= at && at < untilOf(fault) && hits(fault, node.region, node.node));
  // A run on real processes notes no roles. A node that reports no leader is then down if a fault has stopped it.
  function standing(node, at) {
    const seen = last(node.seen, at), noted = last(node.roles, at);
    const leader = seen?.leader ?? null;
    const leaderless = isStopped(node, at) ? 'down' : 'alone';
    const told = leader === null ? leaderless : leader === node.node ? 'leader' : 'follower';
    const role = noted?.role ?? (node.roles.length || !seen ? 'absent' : told);
    return { role: role === 'follower' && leader === null ? 'alone' : role, leader, term: seen?.term ?? 0 };
  }
  const regions = [...new Set(nodes.map((node) => node.region))];
  const clients = hosts.map((name, host) => ({ name, host })).filter(({ name }) => name.startsWith('client-'))
    .sort((a, b) => (a.name < b.name ? -1 : 1));

  // Each family has a place of its own for as long as one of its members is there.
  const places = [];
  const stretches = [...families].map(([key, members]) => {
    const seen = [...members.values()].flat().filter(({ state }) => state !== null);
    return { key, members, from: Math.min(...seen.map(({ from }) => from)), until: Math.max(...seen.map(({ until }) => until)) };
  }).filter(({ from }) => Number.isFinite(from)).sort((a, b) => a.from - b.from);
  for (const family of stretches) {
    const free = places.findIndex((until) => until <= family.from);
    family.place = free < 0 ? places.length : free;
    places[family.place] = family.until;
  }

  const events = [...new Set([
    ...faults.flatMap((fault) => [fault.from, untilOf(fault)]),
    ...nodes.flatMap((node) => node.seen.filter(({ leader }) => leader === node.node).map(({ from }) => from)),
    ...data.cited.map((i) => page.start[i]),
  ])].sort((a, b) => a - b);

  // ---- the stage

  // Where everything is: Regions side by side, those in between a little lower; clients below them.
  function layout(width) {
    const column = width / regions.length;
    const around = Math.min(column * 0.31, 92), size = Math.max(11, Math.min(19, column * 0.09));
    const dip = regions.length > 2 ? around * 0.45 : 0;
    const middle = 56 + size + around;
    const spots = new Map();
    const areas = regions.map((region, nth) => {
      const here = nodes.filter((node) => node.region === region);
      const x = column * (nth + 0.5), y = middle + (nth > 0 && nth < regions.length - 1 ? dip : 0);
      here.forEach((node, at) => {
        const angle = (at / here.length) * 2 * Math.PI - Math.PI / 2;
        const by = here.length > 1 ? around : 0;
        // A caption is outside the ring of nodes, where the Region's own links do not run.
        const captionSide = Math.sin(angle) < -0.01 ? -1 : 1;
        spots.set(node.name, { x: x + by * Math.cos(angle), y: y + by * Math.sin(angle), captionSide });
      });
      spots.set(region, { x, y });
      return { region, x, top: y - around - size - 44, bottom: y + around + size + 24 };
    });
    const familiesTop = middle + dip + around + size + 28;
    const clientsTop = familiesTop + (families.size ? 34 : 0) + 26;
    clients.forEach(({ name }, nth) => spots.set(name, { x: (width * (nth + 0.5)) / clients.length, y: clientsTop }));
    return { column, size, spots, areas, familiesTop, height: clientsTop + (clients.length ? 30 : -6) };
  }

  const CARRIES = ['undone', 'done', 'refused', 'unknown', 'good', 'undone', 'undone'];
  const state = { at: 0, playing: false, speed: Number(byId('speed').value) };

  function canvas(element, height) {
    const width = element.clientWidth, sharp = window.devicePixelRatio || 1;
    const [w, h] = [Math.round(width * sharp), Math.round(height * sharp)];
    if (element.width !== w || element.height !== h) {
      [element.width, element.height] = [w, h];
      element.style.height = `${height}px`;
    }
    const g = element.getContext('2d');
    g.setTransform(sharp, 0, 0, sharp, 0, 0);
    g.clearRect(0, 0, width, height);
    g.textBaseline = 'middle';
    return g;
  }

  function flight(g, i, spots, fade) {
    const from = spots.get(hosts[messages.from[i]]), to = spots.get(hosts[messages.to[i]]);
    if (!from || !to || sent[i] > state.at || ends[i] + fade < state.at) return;
    const isLost = messages.took[i] < 0;
    // Both directions of a link stand beside each other.
    const [dx, dy] = [to.x - from.x, to.y - from.y], long = Math.hypot(dx, dy) || 1;
    const [x, y] = [from.x - (dy / long) * 2.5, from.y + (dx / long) * 2.5];
    const way = Math.min(1, (state.at - sent[i]) / (ends[i] - sent[i])) * (isLost ? 0.5 : 1);
    const [headX, headY] = [x + dx * way, y + dy * way];
    const { colours } = page;
    g.globalAlpha = 1 - Math.max(0, state.at - ends[i]) / fade;
    g.strokeStyle = g.fillStyle = colours[isLost ? 'bad' : CARRIES[messages.carries[i]]];
    const tail = Math.max(0, way - 60 / long);
    g.beginPath();
    g.moveTo(x + dx * tail, y + dy * tail);
    g.lineTo(headX, headY);
    g.stroke();
    g.beginPath();
    if (isLost && way >= 0.5) {
      g.moveTo(headX - 4, headY - 4);
      g.lineTo(headX + 4, headY + 4);
      g.moveTo(headX + 4, headY - 4);
      g.lineTo(headX - 4, headY + 4);
      g.stroke();
    } else {
      g.arc(headX, headY, 2.6, 0, 7);
      g.fill();
    }
  }

  // Returns the links that these faults block, as [sender, receiver, whether both directions are blocked]. A Region
  // replaces its nodes if all of them have the same link.
  function cutLinks(on) {
    const pairs = on.flatMap((fault) => fault.cuts).filter((ends) => !ends.some(isAbsent));
    const has = new Set(pairs.map(String));
    const widen = (name, pairWith) => {
      const region = name.split('/')[0], members = nodes.filter((node) => node.region === region && !isAbsent(node.name));
      return members.every((node) => has.has(String(pairWith(node.name)))) ? region : name;
    };
    const links = new Map(pairs.map(([from, to]) => {
      if (from.includes('/') && to.includes('/')) return [from, to];
      return [widen(from, (node) => [node, to]), widen(to, (node) => [from, node])];
    }).map((link) => [String(link), link]));
    return [...links.values()].map(([from, to]) => [from, to, links.has(String([to, from]))])
      .filter(([from, to, both]) => !both || from < to);
  }

  // Draws a blocked link as a dashed line with a cross. A link that is blocked in one direction gets an arrow that ends
  // at a bar instead.
  function drawCut(g, from, to, both) {
    if (!from || !to) return;
    const length = Math.hypot(to.x - from.x, to.y - from.y);
    g.save();
    g.translate(from.x, from.y);
    g.rotate(Math.atan2(to.y - from.y, to.x - from.x));
    const stroke = (color, width, dash, ...lines) => {
      [g.strokeStyle, g.lineWidth] = [color, width];
      g.setLineDash(dash);
      g.beginPath();
      for (const [x0, y0, x1, y1] of lines) {
        g.moveTo(x0, y0);
        g.lineTo(x1, y1);
      }
      g.stroke();
    };
    const { bad } = page.colours, at = Math.min(length / 2, 190);
    stroke(bad, 2, [5, 4], [0, 0, both ? length : at, 0]);
    if (both) stroke(bad, 3, [], [at - 6, -6, at + 6, 6], [at - 6, 6, at + 6, -6]);
    else stroke(bad, 3, [], [at - 8, -6, at, 0], [at - 8, 6, at, 0], [at + 4, -8, at + 4, 8]);
    g.restore();
  }

  const isLearner = (node, role) => role !== 'leader' && Boolean(last(node.logs, state.at)?.is_learner);
  const isAbsent = (name) => nodes.some((node) => node.name === name && standing(node, state.at).role === 'absent');

  function drawNode(g, node, spot, size, on) {
    const { colours } = page;
    const { role, leader, term } = standing(node, state.at);
    if (role === 'absent') return;
    if (on.some((fault) => fault.nodes.length && hits(fault, node.region, node.node))) {
      g.fillStyle = colours.fault;
      g.globalAlpha = 0.4;
      g.beginPath();
      g.arc(spot.x, spot.y, size + 7, 0, 7);
      g.fill();
      g.globalAlpha = 1;
    }
    g.beginPath();
    g.arc(spot.x, spot.y, size, 0, 7);
    g.fillStyle = role === 'leader' ? colours.leader : colours.paper;
    g.fill();
    g.lineWidth = 2.5;
    g.setLineDash({ candidate: [5, 4], alone: [2, 4], down: [2, 4] }[role] ?? []);
    g.strokeStyle = { leader: colours.leader, candidate: colours.refused }[role] ?? colours.undone;
    g.stroke();
    g.setLineDash([]);
    if (role === 'down') {
      const by = size * 0.45;
      g.beginPath();
      g.moveTo(spot.x - by, spot.y - by);
      g.lineTo(spot.x + by, spot.y + by);
      g.moveTo(spot.x + by, spot.y - by);
      g.lineTo(spot.x - by, spot.y + by);
      g.stroke();
    } else {
      g.fillStyle = role === 'leader' ? colours.paper : colours.ink;
      g.textAlign = 'center';
      g.font = `600 ${Math.round(size * 0.95)}px ${page.family}`;
      g.fillText(String(node.node), spot.x, spot.y + 0.5);
    }
    const caption = isLearner(node, role) ? 'learner' : { leader: `term ${term}`, follower: `follows ${leader}` }[role];
    if (caption && size > 14) {
      g.font = `11px ${page.family}`;
      const y = spot.y + spot.captionSide * (size + 14), width = g.measureText(caption).width + 6;
      // Links to other Regions and to clients pass behind it.
      g.fillStyle = colours.raised;
      g.fillRect(spot.x - width / 2, y - 7, width, 14);
      g.fillStyle = colours.soft;
      g.textAlign = 'center';
      g.fillText(caption, spot.x, y);
    }
  }

  function drawFamilies(g, { areas, column, familiesTop }) {
    const step = Math.min(9, (column * 0.86) / Math.max(1, places.length));
    for (const { region, x } of areas) {
      for (const { members, place } of stretches) {
        const seen = last(members.get(region) ?? [], state.at);
        if (!seen || seen.state === null) continue;
        const tall = seen.primary ? 22 : 10;
        const left = x - (places.length * step) / 2 + place * step;
        const ink = page.stateInk(seen.state);
        g.fillStyle = g.strokeStyle = ink;
        if (ink === page.colours.bad) g.strokeRect(left + 0.5, familiesTop + 22.5 - tall, Math.max(1, step - 2.5), tall - 1);
        else g.fillRect(left, familiesTop + 22 - tall, Math.max(1, step - 1.5), tall);
      }
    }
  }

  function drawStage(on) {
    const width = stage.clientWidth;
    if (!width) return;
    const where = layout(width);
    const { colours } = page;
    const g = canvas(stage, where.height);
    for (const { region, x, top, bottom } of where.areas) {
      const isHit = on.some((fault) => !fault.nodes.length && hits(fault, region));
      if (isHit) {
        g.fillStyle = colours.fault;
        g.globalAlpha = 0.16;
        g.fillRect(x - where.column * 0.46, top, where.column * 0.92, bottom - top);
        g.globalAlpha = 1;
      }
      g.font = `600 12px ${page.family}`;
      g.fillStyle = colours.ink;
      g.textAlign = 'center';
      g.fillText(fit(g, page.regionIn({ left: where.column }, region), where.column - 8), x, top + 8);
    }
    // Who belongs together.
    g.strokeStyle = colours.line;
    g.lineWidth = 1.5;
    g.beginPath();
    for (const node of nodes) {
      for (const other of nodes) {
        if (other.region !== node.region || other.node <= node.node || isAbsent(other.name)) continue;
        const [from, to] = [where.spots.get(node.name), where.spots.get(other.name)];
        g.moveTo(from.x, from.y);
        g.lineTo(to.x, to.y);
      }
    }
    g.stroke();
    for (const [from, to, both] of cutLinks(on)) drawCut(g, where.spots.get(from), where.spots.get(to), both);
    // What has just arrived is still seen for a moment of the reader's time.
    const fade = Math.max(2e3, 130e3 * state.speed);
    let low = 0, high = count;
    const since = state.at - fade - LONG;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (sent[middle] < since) low = middle + 1; else high = middle;
    }
    for (let i = low; i < count && sent[i] <= state.at; i++) flight(g, i, where.spots, fade);
    for (const i of long) if (sent[i] < since) flight(g, i, where.spots, fade);
    g.globalAlpha = 1;
    for (const node of nodes) drawNode(g, node, where.spots.get(node.name), where.size, on);
    drawFamilies(g, where);
    g.font = `11px ${page.family}`;
    g.textAlign = 'center';
    for (const { name } of clients) {
      const { x, y } = where.spots.get(name);
      g.fillStyle = colours.soft;
      g.fillRect(x - 6, y - 6, 12, 12);
      g.fillText(name, x, y + 16);
    }
  }

  // Faults, changes of leaders and violations above the slider.
  function drawStrip() {
    const width = strip.clientWidth;
    if (!width) return;
    const g = canvas(strip, 14);
    // A slider's thumb keeps within its ends.
    const x = (us) => 8 + (us / data.span) * (width - 16);
    const { colours } = page;
    g.fillStyle = colours.fault;
    for (const [from, to, number] of page.allSteps) {
      g.globalAlpha = 0.12 + 0.1 * Math.min(number, 5);
      g.fillRect(x(from), 3, Math.max(1, x(to) - x(from)), 11);
    }
    g.globalAlpha = 1;
    g.fillStyle = colours.leader;
    for (const node of nodes) {
      for (const { from, leader } of node.seen) if (leader === node.node) g.fillRect(x(from) - 1, 3, 2, 11);
    }
    g.fillStyle = colours.bad;
    for (const i of data.cited) page.mark(g, x(page.start[i]), 0, 4);
  }

  // ---- the logs

  const append = (parent, tag, properties) => parent.appendChild(Object.assign(document.createElement(tag), properties));
  const logTables = (logs.length ? regions : []).map((region) => {
    const table = append(byId('logs'), 'table');
    const head = table.createTHead().insertRow(), body = table.createTBody();
    for (const textContent of [region, 'log', 'committed', 'last', 'last term']) append(head, 'th', { textContent, scope: 'col' });

    return nodes.filter((node) => node.region === region).map((node) => {
      const row = body.insertRow(), name = append(row, 'th', { scope: 'row' }), bar = row.insertCell();
      const parts = ['committed', 'uncommitted'].map((className) => append(bar, 'span', { className }));
      return { node, row, name, parts, cells: [row.insertCell(), row.insertCell(), row.insertCell()] };
    });
  });

  // Draws each log to the scale of its Region's longest. A node that is down keeps the log with which it was last seen.
  function drawLogs() {
    const logOf = (node) => last(node.logs, state.at) ?? { committed: 0, last: 0, term: 0 };
    for (const rows of logTables) {
      const longest = Math.max(1, ...rows.map(({ node }) => logOf(node).last));
      for (const { node, row, name, parts, cells } of rows) {
        const log = logOf(node), { role } = standing(node, state.at);
        const word = role !== 'down' && isLearner(node, role) ? 'learner' : role === 'alone' ? 'follower' : role;
        row.className = role;
        name.textContent = `${node.node} ${word}`;
        [log.committed, log.last - log.committed].forEach((entries, nth) => {
          parts[nth].style.width = entries > 0 ? `max(3px, ${(98 * entries) / longest}%)` : '0';
        });
        [log.committed, log.last, log.term].forEach((number, nth) => { cells[nth].textContent = number; });
      }
    }
  }

  // ---- in words

  let told = '', listed = '';
  function tell(on) {
    byId('moment').textContent = moment(state.at);
    byId('play').textContent = state.playing ? 'Pause' : 'Play';
    seek.value = String(Math.round(state.at / 1e3));
    const words = regions.map((region) => {
      const leads = nodes.filter((node) => node.region === region).map((node) => [node, standing(node, state.at)])
        .filter(([, { role }]) => role === 'leader').sort(([, a], [, b]) => b.term - a.term);
      if (!leads.length) return `${region}: no leader`;
      return `${region}: ${leads.map(([node, { term }]) => `node ${node.node} is leader in term ${term}`).join(', ')}`;
    }).join('; ');
    if (words !== told) byId('now').textContent = told = words;
    const faulty = on.map((fault) => `${fault.kind} (${hitOf(fault)})`);
    const links = cutLinks(on).map(([from, to, both]) => `${from} ${both ? '↔' : '→'} ${to}`);
    if (links.length) faulty.push(`blocked: ${links.join(', ')}`);
    if (faulty.join('\n') === listed) return;
    listed = faulty.join('\n');
    byId('faulty').replaceChildren(...faulty.map((text) => {
      const item = document.createElement('li');
      item.textContent = text;
      return item;
    }));
  }

  function draw() {
    const on = faults.filter((fault) => fault.from <= state.at && untilOf(fault) > state.at);
    drawStage(on);
    drawLogs();
    tell(on);
  }

  // ---- time

  let before = null;
  function frame(now) {
    if (!state.playing) return;
    // A page that was away does not jump.
    state.at += Math.min(100, now - (before ?? now)) * 1e3 * state.speed;
    before = now;
    if (state.at >= data.span) {
      state.at = data.span;
      pause();
    }
    draw();
    requestAnimationFrame(frame);
  }
  const link = () => history.replaceState(null, '', `#t=${(state.at / 1e6).toFixed(3)}`);
  function pause() {
    state.playing = false;
    before = null;
    link();
  }
  function toggle() {
    if (state.playing) pause();
    else {
      if (state.at >= data.span) state.at = 0;
      state.playing = true;
      requestAnimationFrame(frame);
    }
    draw();
  }
  function show(at) {
    state.at = Math.min(data.span, Math.max(0, at));
    draw();
  }
  function go(at) {
    show(at);
    link();
  }

  byId('play').addEventListener('click', toggle);
  stage.addEventListener('click', toggle);
  byId('speed').addEventListener('change', (event) => {
    state.speed = Number(event.target.value);
    draw();
  });
  seek.max = String(Math.ceil(data.span / 1e3));
  seek.addEventListener('input', () => show(Number(seek.value) * 1e3));
  seek.addEventListener('change', link);
  strip.addEventListener('click', (event) => {
    const { left, width } = strip.getBoundingClientRect();
    go(((event.clientX - left - 8) / (width - 16)) * data.span);
  });
  const next = () => events.find((at) => at > state.at + 1) ?? data.span;
  const previous = () => events.findLast((at) => at < state.at - 1) ?? 0;
  box.addEventListener('keydown', (event) => {
    if (event.altKey || event.ctrlKey || event.metaKey) return;
    const step = event.shiftKey ? 2e3 : 100e3;
    const onStage = event.target === stage;
    const act = {
      ' ': onStage && toggle,
      ArrowLeft: onStage && (() => go(state.at - step)), ArrowRight: onStage && (() => go(state.at + step)),
      Home: onStage && (() => go(0)), End: onStage && (() => go(data.span)),
      n: () => go(next()), p: () => go(previous()),
    }[event.key.length === 1 ? event.key.toLowerCase() : event.key];
    if (!act) return;
    event.preventDefault();
    act();
  });
  const all = () => { drawStrip(); draw(); };
  new ResizeObserver(() => requestAnimationFrame(all)).observe(box);

  // Where the address says; else at the first violation, or the first fault.
  const asked = () => Number(/^#t=(\d+(?:\.\d+)?)$/.exec(location.hash)?.[1] ?? NaN) * 1e6;
  function followLink() {
    if (!Number.isFinite(asked())) return;
    show(asked());
    box.scrollIntoView();
  }
  window.addEventListener('hashchange', followLink);
  const first = data.cited.length ? page.start[data.cited.at(-1)] : faults.length ? faults[0].from + 1e3 : 0;
  show(first);
  followLink();
  return { show, draw: all };
}
