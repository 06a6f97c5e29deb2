import { endAll, spawnChildren, type Child } from './child.js'
import { connect, type ThrottledLink } from './throttled-link.js'
import type { Commands } from './serve.js'

const bitsPerSecond = 10_000_000

/** Runs `transfer` between two new processes of bench/children/`script`, connected by a 10 Mbit/s link. */
export async function runOverThrottledLink<C extends Commands, Result>(
  script: string,
  transfer: (sender: Child<C>, receiver: Child<C>, link: ThrottledLink) => Promise<Result>,
): Promise<Result> {
  const [sender, receiver] = (await spawnChildren<C>(2, script, { ownNetwork: true })) as [Child<C>, Child<C>]
  const link = connect([sender.pid, receiver.pid], bitsPerSecond)
  try {
    return await transfer(sender, receiver, link)
  } finally {
    await endAll([sender, receiver])
    link.remove()
  }
}
