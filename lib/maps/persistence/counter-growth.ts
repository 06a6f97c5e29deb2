import { describe } from '../../common/arguments.js'
import type { Report } from '../../common/warnings.js'
import { entryOverheadBytes } from '../../gossip/config.js'
import type { TableStore } from '../../gossip/tables/store.js'
import { sharesMax } from '../counter.js'

/** About what a share counts toward `maxSharedBytes`. */
const shareBytes = entryOverheadBytes + 24
/** Collapsing counters needs downtime, so the warning comes early. */
const warningFraction = 1 / 5

/** Warns well before the shares that restarts leave in counters reach a limit. */
export function counterGrowthWarning(store: TableStore): Report | undefined {
  let surplus = 0
  for (const table of store.ofKind('C')) {
    const { size } = table
    if (size >= sharesMax / 2)
      return warning(`the counter ${describe(table.name)} has ${size} of at most ${sharesMax} shares`)
    surplus += Math.max(0, size - 1)
  }
  const { limitBytes } = store.stats
  if (surplus * shareBytes < warningFraction * limitBytes) return undefined
  return warning(`counter shares use about ${surplus * shareBytes} of the ${limitBytes} bytes in maxSharedBytes`)
}

function warning(usage: string): Report {
  return {
    code: 'ERR_TOO_LARGE',
    subject: 'counter shares',
    cause: `${usage}, and each restarted process adds more`,
    remedy: 'collapse the counters as docs/persistence.md describes',
  }
}
