import type { Components } from './components.js'
import type { Leaving } from './joining/leaving.js'

/** What changes as a peer starts, runs and stops. `Gossip` shares it with its view, seeds and connections. */
export class RunState {
  running: Components | undefined
  /** Set from the leave message until the peer has stopped. */
  leaving: Leaving | undefined
  startedAt = 0
  /** The time of the latest call, for callbacks that are not passed the time. */
  now = 0
}
