// The canvas of the overlay's picture: its frames, and the pointer on it.

/** @import { Dot } from './layout.js' */
/** @import { Picture } from './picture.js' */

import { Camera } from './camera.js';
import { Layout } from './layout.js';
import { Painter } from './painter.js';

/** Pixels that a pressed pointer may move, and still click. */
const CLICK_SLACK = 4;
/** Pixels beside a symbol that still hit it. */
const HIT_SLACK = 8;
/** Most milliseconds for computing a layout at once. The page does not respond meanwhile. */
const SETTLE_TIME = 400;

const reducedMotion = matchMedia('(prefers-reduced-motion: reduce)');

export class Graph {
  layout = new Layout();

  #camera = new Camera();
  #canvas;
  #pen;
  #painter;
  #onPick;
  #isFrameRequested = false;

  #chosen = '';
  #hovered = '';
  /** @type {string[]} */
  #sought = [];
  /** @type {{ x: number, y: number, hasMoved: boolean } | undefined} */
  #drag;

  /**
   * @param {HTMLCanvasElement} canvas
   * @param {(id: string) => void} onPick Is called for a click on a symbol.
   */
  constructor(canvas, onPick) {
    this.#canvas = canvas;
    this.#pen = /** @type {CanvasRenderingContext2D} */ (canvas.getContext('2d'));
    this.#painter = new Painter(this.#pen, this.#camera);
    this.#onPick = onPick;

    new ResizeObserver(() => this.#resize()).observe(canvas);
    canvas.addEventListener('pointerdown', (event) => this.#press(event));
    canvas.addEventListener('pointermove', (event) => this.#move(event));
    canvas.addEventListener('pointerup', (event) => this.#release(event));
    canvas.addEventListener('pointerleave', () => this.#leave());
    canvas.addEventListener('wheel', (event) => this.#turnWheel(event), { passive: false });
  }

  /**
   * @param {Picture} picture
   * @param {string} chosen The id of the chosen symbol.
   * @param {string[]} sought The ids that a search has found.
   */
  show(picture, chosen, sought) {
    this.layout.set(picture);
    this.#chosen = chosen;
    this.#sought = sought;

    if (reducedMotion.matches) this.#settle();
    this.#requestFrame();
  }

  /** @param {number} factor */
  zoom(factor) {
    this.#camera.zoom(factor);
    this.#requestFrame();
  }

  fit() {
    this.#camera.isFitting = true;
    this.#requestFrame();
  }

  paint() {
    const { dots, byId, heat } = this.layout;
    if (this.#camera.width === 0) return;

    // While the layout comes to rest, the camera glides.
    const isGliding = heat > 0 && heat < 0.5;
    if (this.#camera.isFitting && dots.length > 0) this.#camera.fit(dots, isGliding ? 0.2 : 1);

    this.#painter.paint(this.layout, {
      hovered: byId.get(this.#hovered),
      chosen: byId.get(this.#chosen),
      sought: this.#sought.flatMap((id) => byId.get(id) ?? []),
    });
  }

  /** Computes the layout at once, for a user who wants no motion. */
  #settle() {
    const end = performance.now() + SETTLE_TIME;
    while (this.layout.heat > 0 && performance.now() < end) this.layout.step();
    this.layout.heat = 0;
  }

  /** Paints once, and again while the layout moves. */
  #requestFrame() {
    if (this.#isFrameRequested) return;
    this.#isFrameRequested = true;

    requestAnimationFrame(() => {
      this.#isFrameRequested = false;
      if (this.layout.heat > 0) this.layout.step();
      this.paint();
      if (this.layout.heat > 0) this.#requestFrame();
    });
  }

  #resize() {
    const { clientWidth, clientHeight } = this.#canvas;
    this.#camera.width = clientWidth;
    this.#camera.height = clientHeight;
    if (clientWidth === 0) return;

    // More than two device pixels for a CSS pixel would cost time, and look no better.
    const density = Math.min(devicePixelRatio, 2);
    this.#canvas.width = clientWidth * density;
    this.#canvas.height = clientHeight * density;
    this.#pen.scale(density, density);
    this.paint();
  }

  /**
   * The nearest symbol that the pointer hits.
   * @param {PointerEvent} event
   */
  #dotAt({ offsetX, offsetY }) {
    /** @param {Dot} dot */
    const gapOf = (dot) => {
      const { x, y } = this.#camera.pixelOf(dot);
      return Math.hypot(x - offsetX, y - offsetY) - this.#camera.radiusOf(dot);
    };

    const hit = this.layout.dots.filter((dot) => gapOf(dot) < HIT_SLACK);
    return hit.sort((a, b) => gapOf(a) - gapOf(b)).at(0);
  }

  /** @param {PointerEvent} event */
  #press({ button, pointerId, clientX, clientY }) {
    if (button !== 0) return;
    this.#canvas.setPointerCapture(pointerId);
    this.#drag = { x: clientX, y: clientY, hasMoved: false };
  }

  /** @param {PointerEvent} event */
  #move(event) {
    if (!this.#drag) {
      this.#hover(this.#dotAt(event));
      return;
    }

    const dx = event.clientX - this.#drag.x;
    const dy = event.clientY - this.#drag.y;
    if (!this.#drag.hasMoved && Math.hypot(dx, dy) < CLICK_SLACK) return;

    // A finger that moves up or down scrolls the page, and the browser cancels its pointer.
    const isSwipe = event.pointerType === 'touch' && Math.abs(dy) > Math.abs(dx);
    if (!this.#drag.hasMoved && isSwipe) return;

    this.#drag = { x: event.clientX, y: event.clientY, hasMoved: true };
    this.#camera.move(dx, dy);
    this.#requestFrame();
  }

  /** @param {PointerEvent} event */
  #release(event) {
    const isClick = this.#drag?.hasMoved === false;
    this.#drag = undefined;

    const dot = this.#dotAt(event);
    if (isClick && dot) this.#onPick(dot.item.id);
  }

  /** The pointer has left the canvas, or was cancelled. */
  #leave() {
    this.#drag = undefined;
    this.#hover(undefined);
  }

  /** @param {Dot | undefined} dot */
  #hover(dot) {
    const { id = '', name, status } = dot?.item ?? {};
    if (id === this.#hovered) return;

    this.#hovered = id;
    this.#canvas.title = [id, name, status].filter(Boolean).join(' · ');
    this.#requestFrame();
  }

  /**
   * The wheel alone scrolls the page. A pinch on a touchpad arrives as the wheel with Ctrl.
   * @param {WheelEvent} event
   */
  #turnWheel(event) {
    if (!event.ctrlKey) return;
    event.preventDefault();
    this.#camera.zoom(Math.exp(-event.deltaY / 400), { x: event.offsetX, y: event.offsetY });
    this.#requestFrame();
  }
}
