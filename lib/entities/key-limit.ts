/**
 * A resource limit that all keys of an entity type share, designed so that one hot key can't starve the others. While
 * the total is below the limit, any key can acquire more. Beyond the limit, keys draw on a reserve that is as large as
 * the limit itself. A key can then acquire more only if it stays within an equal share of the remaining reserve.
 */
export class KeyLimit {
  total = 0
  readonly #limit: number
  /** The amount that each key holds. Keys that hold nothing are removed. */
  readonly #usageByKey = new Map<string, number>()

  constructor(limit: number) {
    this.#limit = limit
  }

  getUsage(key: string): number {
    return this.#usageByKey.get(key) ?? 0
  }

  hasCapacity(key: string, amount: number): boolean {
    if (this.total + amount <= this.#limit) return true
    const own = this.getUsage(key)
    const keys = this.#usageByKey.size + (own === 0 ? 1 : 0)
    return (own + amount) * keys <= Math.min(this.#limit, 2 * this.#limit - this.total)
  }

  /** @param amount the amount to acquire, or a negative amount to release */
  add(key: string, amount: number): void {
    const own = this.getUsage(key) + amount
    this.total += amount
    if (own === 0) this.#usageByKey.delete(key)
    else this.#usageByKey.set(key, own)
  }
}
