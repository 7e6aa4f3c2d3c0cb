// Fits a power law P(k) ~ k^-g to the members' numbers of links, which are their degrees. The
// method is that of Clauset, Shalizi and Newman, "Power-law distributions in empirical data", SIAM
// Review 51, 2009, sections 3.1 and 3.3.

/** Least number of members to which a law is fitted. With fewer, the exponent would be chance. */
export const MIN_FITTED = 50;

/** The law that is most likely for a tail, which are the degrees from some least one on. */
export class PowerLaw {
  /** @param {number[]} tail In rising order. */
  constructor(tail) {
    this.least = tail[0];
    const logarithms = tail.map((degree) => Math.log(degree / (this.least - 0.5)));
    this.exponent = 1 + tail.length / logarithms.reduce((sum, term) => sum + term);

    // Data and law differ by the greatest gap between their shares of members with k links or more.
    const gaps = [...new Set(tail)].map((degree) =>
      Math.abs(shareFrom(degree, tail) - this.shareFrom(degree)),
    );
    this.distance = Math.max(...gaps);
  }

  /**
   * The share of the tail that has at least this degree, by the law.
   * @param {number} degree
   */
  shareFrom(degree) {
    return ((degree - 0.5) / (this.least - 0.5)) ** (1 - this.exponent);
  }

  /**
   * The inverse of `shareFrom`.
   * @param {number} share
   */
  degreeAt(share) {
    return 0.5 + (this.least - 0.5) * share ** (1 / (1 - this.exponent));
  }
}

/**
 * The share of the degrees that are at least this one, which has to be among them.
 * @param {number} degree
 * @param {number[]} degrees In rising order.
 */
export function shareFrom(degree, degrees) {
  return 1 - degrees.indexOf(degree) / degrees.length;
}

/**
 * The law of the tail from which it differs least.
 * @param {number[]} degrees At least `MIN_FITTED` positive ones, in rising order.
 */
export function fitPowerLaw(degrees) {
  const tails = [...new Set(degrees)].map((least) => degrees.slice(degrees.indexOf(least)));
  const laws = tails.filter((tail) => tail.length >= MIN_FITTED).map((tail) => new PowerLaw(tail));
  return laws.sort((a, b) => a.distance - b.distance)[0];
}
