import { warnOnce } from './warnings.js'

/**
 * Warns once that an option has no effect in combination with the other options. It isn't an error, because the
 * application still works. The message must not include option values, which can be secret.
 *
 * @param when the end of the sentence "option X has no effect ...", such as `without a queue`
 */
export function warnIgnoredOption(option: string, when: string, remedy = 'remove it'): void {
  const cause = `option ${option} has no effect ${when}`
  warnOnce(cause, `${cause}; ${remedy}`)
}
