// Draws the overlay. Links pull, near members push each other away, and members with many links move to
// the middle. Members stay about where they are when others join or leave.

const REACH = 64; // how far members push each other away
const REST = 0.004; // the heat at which the layout stands still
const COOLING = 0.975;
const FLASH = 700; // milliseconds for which a suspicion is shown at least
const LABEL = 20; // characters of a name in the picture
const HUBS = 5; // members of a large network that are labelled for their many links
/** Directions from a symbol to its label, best first. */
const SIDES = [[0, 1], [0, -1], [1, 0], [-1, 0]];

const colours = () => {
  const style = getComputedStyle(document.documentElement);
  return Object.fromEntries(['alive', 'suspect', 'dead', 'left', 'link', 'text', 'accent', 'area'].map((name) => [name, style.getPropertyValue(`--${name}`)]));
};

/** `held` is true while the view fits itself to the members. `dots` is the number of device pixels per CSS pixel. */
export class Graph {
  constructor(canvas, pick) {
    Object.assign(this, { canvas, pick, nodes: new Map(), list: [], links: [], heat: 0, view: { x: 0, y: 0, scale: 1 }, held: true, frames: 0 });
    this.calm = matchMedia('(prefers-reduced-motion: reduce)');
    this.colours = colours();
    matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => { this.colours = colours(); this.paint(); });
    new ResizeObserver(() => this.size()).observe(canvas);
    canvas.addEventListener('pointerdown', (event) => this.press(event));
    canvas.addEventListener('pointermove', (event) => this.move(event));
    canvas.addEventListener('pointerup', (event) => this.release(event));
    canvas.addEventListener('pointercancel', () => { this.drag = undefined; });
    canvas.addEventListener('pointerleave', () => { this.over = undefined; this.paint(); });
    canvas.addEventListener('wheel', (event) => { event.preventDefault(); this.zoom(Math.exp(-event.deltaY / 400), event.offsetX, event.offsetY); }, { passive: false });
  }

  /**
   * Shows these members, `{ id, status, name, weight }`, and links, pairs of ids. A weight enlarges a symbol, and puts its label
   * first. A link with a third item is a way through other members.
   */
  set(members, links) {
    const now = performance.now();
    const old = this.nodes;
    this.nodes = new Map();
    for (const { id, status, name, weight = 0 } of members) {
      const node = old.get(id) ?? { id, x: NaN, y: 0, vx: 0, vy: 0, since: now };
      if (node.status && node.status !== status) node.changed = now;
      Object.assign(node, { status, name, weight, degree: 0, near: [] });
      this.nodes.set(id, node);
    }

    this.links = links.map(([a, b, indirect]) => [this.nodes.get(a), this.nodes.get(b), indirect]).filter(([a, b]) => a && b);
    for (const [a, b] of this.links) {
      a.degree += 1;
      b.degree += 1;
      a.near.push(b);
      b.near.push(a);
    }

    const list = [...this.nodes.values()].sort((a, b) => b.degree - a.degree);
    list.forEach((node, rank) => {
      node.size = (3.5 + 1.6 * Math.sqrt(node.degree + node.weight)) * Math.min(1, Math.sqrt(160 / list.length));
      if (Number.isNaN(node.x)) this.place(node, rank);
    });

    // The layout moves only if a count has changed, and strongly if a quarter of the members has.
    const counts = `${members.length} ${links.length}`;
    const changed = this.list.length !== list.length || this.counts !== counts;
    const isMajor = this.list.length === 0 || Math.abs(old.size - list.length) > list.length / 4;
    this.list = list;
    this.counts = counts;
    if (changed) this.warm(isMajor ? 1 : 0.12);
    else this.paint();
  }

  /** A new member starts beside its neighbours, or without any on a spiral around the middle. */
  place(node, rank) {
    const near = node.near.filter((other) => !Number.isNaN(other.x));
    const angle = rank * 2.39996; // the golden angle
    const far = 18 * Math.sqrt(rank + 0.5);
    const mean = (axis) => near.reduce((sum, other) => sum + other[axis], 0) / near.length;
    const jitter = near.length ? 12 : far;
    node.x = (near.length ? mean('x') : 0) + jitter * Math.cos(angle);
    node.y = (near.length ? mean('y') : 0) + jitter * Math.sin(angle);
  }

  warm(heat) {
    this.heat = Math.max(this.heat, heat);
    if (this.calm.matches) {
      // The user wants no motion: compute the layout at once, as far as the page stays responsive.
      for (const end = performance.now() + 400; this.heat > REST && performance.now() < end;) this.step();
      this.heat = 0;
    }
    this.paint();
  }

  /** Moves the members for one frame. `heat` scales all forces, and falls until the layout stands still. */
  step() {
    const { list, heat } = this;
    // Each link is a spring of length 42.
    for (const [a, b] of this.links) {
      const dx = b.x - a.x;
      const dy = b.y - a.y;
      const far = Math.hypot(dx, dy) || 1;
      const pull = heat * (far - 42) / far / Math.min(a.degree, b.degree);
      const share = a.degree / (a.degree + b.degree); // hubs stay where they are
      a.vx += dx * pull * (1 - share);
      a.vy += dy * pull * (1 - share);
      b.vx -= dx * pull * share;
      b.vy -= dy * pull * share;
    }

    // Only near members repel. So each cell of a grid meets itself and four of the cells around it.
    const cells = new Map();
    for (const node of list) {
      const key = Math.floor(node.x / REACH) * 65_536 + Math.floor(node.y / REACH);
      const cell = cells.get(key);
      if (cell) cell.push(node); else cells.set(key, [node]);
    }
    for (const [key, cell] of cells) {
      for (let i = 0; i < cell.length; i += 1) for (let j = i + 1; j < cell.length; j += 1) this.repel(cell[i], cell[j]);
      for (const beside of [1, 65_535, 65_536, 65_537]) {
        for (const other of cells.get(key + beside) ?? []) for (const node of cell) this.repel(node, other);
      }
    }

    // With many members, the pull to the middle must balance them all.
    const weight = Math.min(1, 12 / Math.sqrt(list.length)) ** 2;
    for (const node of list) {
      const inward = heat * weight * (0.012 + 0.05 * Math.min(1, node.degree / 20));
      node.vx = (node.vx - node.x * inward) * 0.6;
      node.vy = (node.vy - node.y * inward) * 0.6;
      node.x += node.vx;
      node.y += node.vy;
    }
    this.heat = heat * COOLING < REST ? 0 : heat * COOLING;
  }

  repel(a, b) {
    const dx = b.x - a.x || 0.1;
    const dy = b.y - a.y;
    const far = Math.hypot(dx, dy) || 0.1;
    if (far > REACH) return;
    const force = this.heat * 14 * (1 - far / REACH) / far;
    a.vx -= dx * force;
    a.vy -= dy * force;
    b.vx += dx * force;
    b.vy += dy * force;
  }

  size() {
    const { canvas } = this;
    this.dots = Math.min(devicePixelRatio, 2);
    const { clientWidth: width, clientHeight: height } = canvas;
    if (!width) return;
    Object.assign(canvas, { width: width * this.dots, height: height * this.dots });
    this.draw();
  }

  /** Paints once, and again while something moves. */
  paint() {
    if (this.painting) return;
    this.painting = true;
    requestAnimationFrame(() => {
      this.painting = false;
      if (this.heat) this.step();
      this.draw();
      this.frames += 1;
      if (this.heat || performance.now() < this.flashes) this.paint();
    });
  }

  /** The status shown for a member. Seeds decide a death within milliseconds, so a suspicion is shown longer. */
  look(node, now) {
    // The time counts from the first drawing, because a busy browser may draw late.
    if (node.suspected === Infinity) {
      node.suspected = now;
      this.flashes = now + FLASH + 50;
    }
    if (node.suspected && now < node.suspected + FLASH) return 'suspect';
    return node.status;
  }

  suspect(id) {
    const node = this.nodes.get(id);
    if (!node) return;
    node.suspected = Infinity;
    this.paint();
  }

  /** Draws one frame: the links, the symbols, and the labels. */
  draw() {
    const { canvas, view, colours: colour, list } = this;
    const pen = canvas.getContext('2d');
    const width = canvas.width / this.dots;
    const height = canvas.height / this.dots;
    if (!width || !list.length) return;
    if (this.held) this.fitNow(width, height);

    const scale = view.scale * this.dots;
    // The symbols keep their size when the view is zoomed.
    this.grows = Math.min(1, 1.3 / view.scale) * Math.max(1, 0.8 / view.scale);
    pen.setTransform(1, 0, 0, 1, 0, 0);
    pen.clearRect(0, 0, canvas.width, canvas.height);
    pen.setTransform(scale, 0, 0, scale, (width / 2 + view.x) * this.dots, (height / 2 + view.y) * this.dots);

    const line = (links, style, thick) => {
      pen.strokeStyle = style;
      pen.lineWidth = thick / view.scale;
      pen.beginPath();
      for (const [a, b] of links) { pen.moveTo(a.x, a.y); pen.lineTo(b.x, b.y); }
      pen.stroke();
    };
    // Many links are drawn fainter. Indirect ones are dashed.
    pen.globalAlpha = Math.max(0.08, Math.min(0.8, 650 / this.links.length));
    line(this.links.filter(([, , indirect]) => !indirect), colour.link, 1);
    pen.setLineDash([3 / view.scale, 5 / view.scale]);
    line(this.links.filter(([, , indirect]) => indirect), colour.link, 1);
    pen.setLineDash([]);
    pen.globalAlpha = 1;

    const chosen = this.nodes.get(this.chosen) ?? this.over;
    if (chosen) line(this.links.filter(([a, b, indirect]) => !indirect && (a === chosen || b === chosen)), colour.accent, 2);
    this.drawNodes(pen, colour);
    this.drawNames(pen, colour, chosen, width, height);
    this.drawRings(pen, colour, chosen);
  }

  drawNodes(pen, colour) {
    const now = performance.now();
    const kinds = { alive: [], suspect: [], dead: [], left: [] };
    for (const node of this.list) kinds[this.look(node, now)]?.push(node);

    // Each status has its own shape (triangle, cross, circle), for users who cannot distinguish the colours.
    for (const [status, nodes] of Object.entries(kinds)) {
      pen.beginPath();
      for (const { x, y, size: full } of nodes) {
        const size = full * this.grows;
        if (status === 'suspect') { pen.moveTo(x, y - size * 1.5); pen.lineTo(x + size * 1.4, y + size); pen.lineTo(x - size * 1.4, y + size); pen.closePath(); }
        else if (status === 'dead') { pen.moveTo(x - size, y - size); pen.lineTo(x + size, y + size); pen.moveTo(x + size, y - size); pen.lineTo(x - size, y + size); }
        else { pen.moveTo(x + size, y); pen.arc(x, y, size, 0, 7); }
      }
      pen.fillStyle = pen.strokeStyle = colour[status];
      pen.lineWidth = (status === 'dead' ? 3 : 2) * this.grows;
      if (status === 'alive' || status === 'suspect') pen.fill(); else pen.stroke();
    }
  }

  /** Draws each label on a free side of its symbol. A label without room appears on zoom or hover. */
  drawNames(pen, colour, chosen, width, height) {
    // An operator looks for the members in trouble, and then for those with the most links.
    const urgent = this.list.filter(({ status, weight }) => weight || status === 'suspect' || status === 'dead').slice(0, 30);
    const named = [...urgent, ...this.list.length <= 40 ? this.list : this.list.slice(0, HUBS)];

    const { view } = this;
    pen.save();
    pen.setTransform(this.dots, 0, 0, this.dots, 0, 0);
    Object.assign(pen, { font: '12px system-ui, sans-serif', textAlign: 'center', lineJoin: 'round', lineWidth: 3, strokeStyle: colour.area, fillStyle: colour.text });

    // A box is its centre, half its width and half its height, in pixels.
    const symbol = (node) => {
      const { x, y, size } = node;
      const half = (size + (node === chosen ? 4 : 0)) * this.grows * view.scale + 2;
      return [width / 2 + view.x + x * view.scale, height / 2 + view.y + y * view.scale, half, half];
    };
    const taken = this.list.length <= 40 ? this.list.map(symbol) : [];
    const inside = ([x, y, w, h]) => x > w && y > h && x + w < width && y + h < height;
    const free = ([x, y, w, h]) => taken.every(([a, b, c, d]) => Math.abs(x - a) >= w + c || Math.abs(y - b) >= h + d);

    // The member under the pointer comes first, and gets a label even if no side is free.
    const first = [this.over, chosen].filter(Boolean);
    for (const node of new Set([...first, ...this.sought ?? [], ...named].slice(0, 80))) {
      const letters = [...node.name ?? ''];
      const text = letters.length > LABEL ? `${letters.slice(0, LABEL).join('')}…` : node.name || node.id;
      const [x, y, half] = symbol(node);
      const w = pen.measureText(text).width / 2 + 2;
      const boxes = SIDES.map(([dx, dy]) => [x + dx * (w + half + 3), y + dy * (half + 9), w, 7]).filter(inside);
      const box = boxes.find(free) ?? (node === first[0] && boxes[0]);
      if (!box) continue;
      taken.push(box);
      pen.strokeText(text, box[0], box[1] + 4);
      pen.fillText(text, box[0], box[1] + 4);
    }
    pen.restore();
  }

  /** Marks the chosen member and the results of a search. */
  drawRings(pen, colour, chosen) {
    if (!this.sought?.length && !chosen) return;
    pen.strokeStyle = colour.accent;
    pen.lineWidth = 2 / this.view.scale;
    pen.beginPath();
    for (const { x, y, size } of [...this.sought ?? [], chosen].filter(Boolean)) {
      const around = (size + 4) * this.grows;
      pen.moveTo(x + around, y);
      pen.arc(x, y, around, 0, 7);
    }
    pen.stroke();
  }

  /** Fits everything into the view until the user moves it. */
  fit() { this.held = true; this.paint(); }
  fitNow(width, height) {
    const ends = (axis) => this.list.reduce(([low, high], node) => [Math.min(low, node[axis]), Math.max(high, node[axis])], [Infinity, -Infinity]);
    const [left, right] = ends('x');
    const [top, bottom] = ends('y');
    const { view } = this;
    const want = Math.min(5, (width - 130) / (right - left + 1), (height - 70) / (bottom - top + 1));
    const share = this.heat && this.heat < 0.5 ? 0.2 : 1; // it glides
    view.scale += (want - view.scale) * share;
    view.x = -(left + right) / 2 * view.scale;
    view.y = -(top + bottom) / 2 * view.scale - 6;
  }

  zoom(factor, x = this.canvas.clientWidth / 2, y = this.canvas.clientHeight / 2) {
    const { view, canvas } = this;
    const scale = Math.min(12, Math.max(0.05, view.scale * factor));

    // The point at x and y stays where it is.
    const dx = x - canvas.clientWidth / 2;
    const dy = y - canvas.clientHeight / 2;
    view.x = dx - (dx - view.x) * scale / view.scale;
    view.y = dy - (dy - view.y) * scale / view.scale;
    view.scale = scale;
    this.held = false;
    this.paint();
  }

  /** The nearest member within 8 pixels of the pointer. */
  at({ offsetX, offsetY }) {
    const { view, canvas } = this;
    const x = (offsetX - canvas.clientWidth / 2 - view.x) / view.scale;
    const y = (offsetY - canvas.clientHeight / 2 - view.y) / view.scale;
    const far = (node) => Math.hypot(node.x - x, node.y - y) - node.size * this.grows;
    return this.list.reduce((best, node) => far(node) < (best ? far(best) : 8 / view.scale) ? node : best, undefined);
  }

  press(event) {
    if (event.button) return;
    this.canvas.setPointerCapture(event.pointerId);
    this.drag = { x: event.clientX - this.view.x, y: event.clientY - this.view.y, from: event };
  }
  move(event) {
    if (this.drag) {
      if (Math.hypot(event.clientX - this.drag.from.clientX, event.clientY - this.drag.from.clientY) < 4) return;
      Object.assign(this.view, { x: event.clientX - this.drag.x, y: event.clientY - this.drag.y });
      this.held = false;
    } else {
      const over = this.at(event);
      if (over === this.over) return;
      this.over = over;
      this.canvas.title = over ? `${over.id}${over.name ? ` ${over.name}` : ''}: ${over.status}` : '';
    }
    this.paint();
  }
  release(event) {
    const { from } = this.drag ?? {};
    this.drag = undefined;
    const still = from && Math.hypot(event.clientX - from.clientX, event.clientY - from.clientY) < 4;
    const node = still && this.at(event);
    if (node) this.pick(node.id);
  }
}
