import type { Command } from 'commander'
import { examples } from '../common/ask.js'
import { followCommand } from '../common/follow.js'
import { plain } from '../common/output.js'

/** Adds the command `hear`: prints events as they arrive. */
export function hear(program: Command): void {
  followCommand(program, {
    name: 'hear',
    description: 'stream events from all peers',
    of: 'event',
    show: ({ event, from, data }) => plain(`${String(from)} ${String(event)} ${JSON.stringify(data)}`),
  }).addHelpText('after', examples('hear :1111', "hear :1111 'order:*' --json"))
}
