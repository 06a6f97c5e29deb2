import { type Command, Option } from 'commander'
import type { PeerAddress } from '../common/arguments.js'
import {
  type PeerCommandOptions,
  peerCommand,
  createClient,
  formatExamples,
  statePath,
} from '../common/peer-command.js'
import { printJSON, printValue } from '../common/output.js'

/** Adds the `get` command, which prints the value of a key. */
export function get(program: Command): void {
  peerCommand(program, 'get')
    .description('print the value of a key')
    .argument('<key>', 'key name')
    .addOption(
      new Option('--peer <name>', 'full name of the owner (default: the peer at <host:port>)').conflicts('map'),
    )
    .option('--map <name>', 'read the key from this shared map')
    .option('--json', 'output the key, value, expiresAt and owner as JSON')
    .addHelpText(
      'after',
      formatExamples('get :1111 mode --map settings', 'get :1111 load --peer 127.0.0.1:2222 --json'),
    )
    .action(
      async (address: PeerAddress, key: string, options: PeerCommandOptions & { peer?: string; map?: string }) => {
        const query = options.peer === undefined ? '' : `?peer=${encodeURIComponent(options.peer)}`
        const path = `${statePath(options.map)}/${encodeURIComponent(key)}${query}`
        const found = (await createClient(address, options).request(path)) as { readonly value: unknown }
        if (options.json) printJSON(found)
        else printValue(found.value)
      },
    )
}
