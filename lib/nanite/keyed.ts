/** An intermediate result labeled with a key. Create one with {@link keyed}. */
export class Keyed<T = unknown> {
  /** The key used to group an agent's intermediate results. */
  readonly key: string
  /** The intermediate result. */
  readonly value: T

  constructor(key: string, value: T) {
    this.key = key
    this.value = value
  }
}

/** The key used for intermediate results that don't specify one. */
export const defaultKey = 'defaultkey'

/** Labels an intermediate result, as in `yield keyed('progress', 0.5)`. Unlabeled results use the key `defaultkey`. */
export function keyed<T>(key: string | number, value: T): Keyed<T> {
  return new Keyed(String(key), value)
}
