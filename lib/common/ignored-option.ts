import { warnOnce } from './warnings.js'

/**
 * Warns once that an option has no effect in its combination. It is no error, because such programs work. The text
 * must not include values, which can be secret.
 *
 * @param when completes the sentence, as in `without a queue`
 */
export function warnIgnoredOption(option: string, when: string, remedy = 'remove it'): void {
  const cause = `option ${option} has no effect ${when}`
  warnOnce(cause, `${cause}; ${remedy}`)
}
