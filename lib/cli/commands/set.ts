import { type Command, Option } from 'commander'
import { parseJSONOrString, type PeerAddress, integerInRange } from '../common/arguments.js'
import {
  type PeerCommandOptions,
  peerCommand,
  createClient,
  formatExamples,
  statePath,
} from '../common/peer-command.js'

/** About 31 years. A larger number is a timestamp rather than a duration. */
const maxTtlSeconds = 1e9

/** Adds the `set` command, which sets or deletes one of a peer's keys. */
export function set(program: Command): void {
  peerCommand(program, 'set')
    .description("set or delete one of a peer's replicated keys")
    .argument('<key>', 'key name')
    .argument('[value]', 'new value, parsed as JSON if valid and otherwise stored as text', parseJSONOrString)
    .option('--ttl <seconds>', 'time until the key expires', integerInRange(1, maxTtlSeconds))
    .option('--map <name>', "write to this shared map instead of the peer's own keys")
    .addOption(new Option('--delete', 'delete the key').conflicts('ttl'))
    .addHelpText(
      'after',
      formatExamples(
        'set :1111 load 0.25',
        'set :1111 lease me --ttl 60',
        'set :1111 load --delete',
        'set :1111 mode night --map settings',
      ),
    )
    .action(async (address: PeerAddress, key: string, value: unknown, options: SetOptions, command: Command) => {
      const client = createClient(address, options)
      const path = `${statePath(options.map)}/${encodeURIComponent(key)}`
      if (options.delete) {
        if (value !== undefined) command.error('error: give a value or --delete, not both')
        await client.request(path, { method: 'DELETE' })
        return
      }
      if (value === undefined) command.error("error: missing required argument 'value'")
      const query = options.ttl === undefined ? '' : `?expiresAt=${Date.now() + options.ttl * 1_000}`
      await client.request(path + query, { method: 'PUT', json: value })
    })
}

type SetOptions = PeerCommandOptions & { ttl?: number; delete?: boolean; map?: string }
