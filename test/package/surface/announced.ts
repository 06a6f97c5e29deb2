/**
 * Returns the breaking changes that the changelog doesn't list under "Breaking changes" in its newest section.
 *
 * A change is listed if its name appears there in backticks. A member is named with its type, as in `Store.update`.
 * Flags, routes and metrics are named on their own.
 *
 * @param breaks the result of `narrowings`
 */
export function unannounced(breaks: readonly string[], changelog: string): string[] {
  const newest = changelog.split(/^## /m)[1] ?? ''
  const listed = newest.split(/^### /m).find((section) => section.startsWith('Breaking changes')) ?? ''
  return breaks.filter((line) => {
    const [, quoted, metric, name] = /^[^:]+: (?:\S+?\.'([^']+)'|Metrics\.(\S+)|(\S+))/.exec(line) ?? []
    return !listed.includes(`\`${quoted ?? metric ?? name}\``)
  })
}
