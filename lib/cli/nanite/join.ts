import type { Command } from 'commander'
import type { Telepathine, TelepathineOptions } from '../../index.js'
import { integer, repeatable } from '../common/arguments.js'
import { configurable } from '../common/config.js'
import { logger, printLossesOnce, warn } from '../common/output.js'

/** Options for the peer of a command. */
export interface JoinOptions {
  readonly seed?: readonly string[]
  readonly address?: string
  readonly port: number
  readonly cluster?: string
  readonly network?: readonly string[]
}

/** Adds the options with which a command joins a cluster. */
export function addJoinOptions(command: Command): Command {
  return configurable(command)
    .option('--seed <host:port>', 'address of another peer, tried until it answers (can be repeated)', repeatable)
    .option('--address <host>', 'address of this machine for other peers, or auto (default: 127.0.0.1)')
    .option('--port <number>', 'port for TCP and UDP; 0 selects a free one', integer(0, 65_535), 0)
    .option('--cluster <name>', 'name of the cluster; peers connect only within it')
    .option('--network <key>', 'key of a closed cluster (can be repeated: the first encrypts, all decrypt)', repeatable)
}

/** Starts a peer. Its information is logged after `started`, so a command that fails to start prints only why. */
export async function join(
  { seed, address, port, cluster, network }: JoinOptions,
  started: Promise<void> = Promise.resolve(),
): Promise<Telepathine> {
  const options: TelepathineOptions = {
    logger: { ...logger, info: (line) => started.then(() => logger.info(line)) },
    ...(address !== undefined && { address }),
    ...(cluster !== undefined && { cluster }),
    ...(network !== undefined && { network }),
  }
  const { Telepathine: Peer } = await import('../../index.js')
  const peer = await new Peer(port, seed?.join(), options).start().ready()
  printLossesOnce()
  peer.on('error', ({ message }) => warn(message))
  return peer
}
