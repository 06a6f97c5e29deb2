import type { Command } from 'commander'
import { examples } from '../common/ask.js'
import { followCommand } from '../common/follow.js'
import { plain } from '../common/output.js'

/** Adds the command `know`: prints keys as they change. */
export function know(program: Command): void {
  followCommand(program, {
    name: 'know',
    description: 'stream key updates from all peers',
    of: 'key',
    show: ({ peer, key, value }) => plain(`${String(peer)} ${String(key)} ${JSON.stringify(value)}`),
  }).addHelpText('after', examples('know :1111', "know :1111 'price:*' --json"))
}
