import { invalidArgument } from '../../common/arguments.js'
import { checkChoice, checkFlag, checkStringArray, OptionReader } from '../../common/options.js'
import { type ActivityQuery, activityKinds, type KeyQuery, keySortColumns, type LiveSubscription } from './protocol.js'

/** Maximum length of the text in a search or filter. */
const maxSearchTextLength = 1_024

const keyQuery = new OptionReader<KeyQuery>(
  {
    text: checkSearchText,
    peer: checkSearchText,
    sort: (name, value) => checkChoice(name, value, keySortColumns),
    descending: checkFlag,
  },
  { path: 'want.keys' },
)
const activityQuery = new OptionReader<ActivityQuery>(
  {
    text: checkSearchText,
    kinds: (name, value) => checkStringArray(name, value).map((kind) => checkChoice(name, kind, activityKinds)),
  },
  { path: 'want.stream' },
)
const subscription = new OptionReader<LiveSubscription>(
  { keys: (_, value) => keyQuery.read(value), stream: (_, value) => activityQuery.read(value) },
  { path: 'want' },
)

/**
 * Validates the `want` field of a client's message. A `null` query unsubscribes, and an omitted one is left unchanged.
 *
 * @throws TelepathineError `ERR_OPTION`
 */
export function parseSubscription(want: unknown): LiveSubscription {
  if (want === undefined || want === null) throw invalidArgument('want', want, 'an object with keys or stream')
  const { keys, stream } = want as LiveSubscription
  return { ...subscription.read(want), ...(keys === null && { keys }), ...(stream === null && { stream }) }
}

function checkSearchText(name: string, value: unknown): string {
  if (typeof value === 'string' && value.length <= maxSearchTextLength) return value
  throw invalidArgument(name, value, `a string of at most ${maxSearchTextLength} characters`)
}
