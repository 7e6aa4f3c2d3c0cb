// Two charts: the number of links of each member, and the spread of a message.

import { el, svg } from './parts.js';

const WIDE = 420;
const HIGH = 230;
const LEFT = 44; // the margins
const RIGHT = 22;
const LOW = 30;

/** A chart. `x` and `y` map values to 0..1, and `xs` and `ys` are the marks. `draw` gets a map from values to pixels. */
function chart(name, { x, xs, below, y, ys }, draw) {
  const at = (a, b) => [LEFT + x(a) * (WIDE - LEFT - RIGHT), (1 - y(b)) * (HIGH - LOW - 10) + 10];
  const bottom = HIGH - LOW;
  return svg('svg', { class: 'chart', viewBox: `0 0 ${WIDE} ${HIGH}`, role: 'img', 'aria-label': name },
    svg('path', { class: 'axis', d: `M${LEFT} 10V${bottom}H${WIDE - RIGHT}` }),
    xs.map((value) => svg('text', { x: at(value, ys[0])[0], y: bottom + 14, 'text-anchor': 'middle' }, value)),
    ys.map((value) => svg('text', { x: LEFT - 6, y: at(xs[0], value)[1] + 4, 'text-anchor': 'end' }, value)),
    svg('text', { x: (WIDE + LEFT) / 2, y: HIGH - 2, 'text-anchor': 'middle' }, below),
    draw(at));
}

/**
 * The exponent of a power law P(k) ~ k^-g that fits the degrees from `least` on, by maximum likelihood, with the
 * `least` for which data and law differ least (Clauset, Shalizi, Newman, "Power-law distributions in empirical
 * data", SIAM Review 51, 2009, sections 3.1 and 3.3). None for fewer than 50 members.
 */
export function fit(degrees) {
  let best;
  for (const least of new Set(degrees)) {
    const tail = degrees.filter((degree) => degree >= least).sort((a, b) => a - b);
    if (least < 1 || tail.length < 50) continue;

    const sum = tail.reduce((all, degree) => all + Math.log(degree / (least - 0.5)), 0);
    const exponent = 1 + tail.length / sum;

    // Data and law differ by the greatest gap between their shares of members with at least k links.
    const law = (degree) => ((degree - 0.5) / (least - 0.5)) ** (1 - exponent);
    let differ = 0;
    for (const [place, degree] of tail.entries()) {
      if (tail[place - 1] !== degree) differ = Math.max(differ, Math.abs(1 - place / tail.length - law(degree)));
    }
    if (!best || differ < best.differ) best = { exponent, least, differ, share: tail.length / degrees.length };
  }
  return best;
}

/** The share of members with at least k links, with logarithmic axes. */
export function degrees(all) {
  const linked = all.filter((degree) => degree > 0).sort((a, b) => a - b);
  if (linked.length < 2) return el('p', { class: 'quiet' }, 'No links yet.');
  const most = linked.at(-1);
  const points = [...new Set(linked)].map((degree) => [degree, 1 - linked.indexOf(degree) / linked.length]);

  const right = Math.max(10, most);
  const bottom = 1 / linked.length;
  const x = (degree) => Math.log(degree) / Math.log(right);
  const y = (share) => 1 - Math.log(share) / Math.log(bottom);
  const marks = [1, 3, 10, 30, 100, 300, 1000].filter((degree) => degree <= right);
  const shares = [1, 0.1, 0.01, 0.001].filter((share) => share >= bottom);

  const law = fit(linked);
  // The line ends where the law gives less than one member, or at the member with the most links.
  const end = () => Math.min(most, 0.5 + (law.least - 0.5) * (bottom / law.share) ** (1 / (1 - law.exponent)));
  const slope = (degree) => law.share * ((degree - 0.5) / (law.least - 0.5)) ** (1 - law.exponent);

  const axes = { x, xs: marks, below: 'links, and the share of members with at least so many', y, ys: shares };
  const drawn = chart('Degree distribution', axes, (at) => [
    law ? svg('path', { class: 'fit', d: `M${at(law.least, law.share)}L${at(end(), slope(end()))}` }) : [],
    points.map((point) => { const [cx, cy] = at(...point); return svg('circle', { cx, cy, r: 3 }); })].flat());
  const words = law ? `Fits P(k) ∝ k^−${law.exponent.toFixed(2)} from ${law.least} links on.` : 'An exponent is fitted from 50 members on.';
  return [drawn, el('p', { class: 'quiet' }, words)];
}

/** The share of members that had a message after t milliseconds. */
export function coverage(times, members) {
  // The marks are a round step apart, and there are at most six.
  const last = Math.max(times.at(-1) ?? 0, 0.1);
  const ten = 10 ** Math.floor(Math.log10(last));
  const step = [0.2, 0.5, 1, 2].map((part) => part * ten).find((part) => last / part <= 5);
  const marks = Array.from({ length: Math.floor(last / step) + 1 }, (_, place) => Number((place * step).toPrecision(2)));

  const axes = { x: (time) => time / last, xs: marks, below: 'ms after the first, and the share of members that had it', y: (share) => share, ys: [0, 0.5, 1] };
  return chart('Members that had the message, by time', axes,
    (at) => [svg('path', { class: 'line', d: 'M' + times.flatMap((time, place) => [at(time, place / members), at(time, (place + 1) / members)]).join('L') })]);
}
