import { spawn, spawnSync } from 'node:child_process'

/** The environment variable that tells a script that it is already in its own network namespace. */
const markerEnvVar = 'BENCH_OWN_NETWORK'
const command = 'ip link set lo up && exec "$@"'

/**
 * Restarts this script in a Linux network namespace, where the loopback counters only include its own traffic. This
 * process exits when the restarted one does. Returns true inside the namespace, or false if namespaces aren't
 * available.
 *
 * @param user pass `root` to keep the right to change the group IDs of processes
 */
export async function enterNetworkNamespace(user: 'any' | 'root' = 'any'): Promise<boolean> {
  if (process.env[markerEnvVar] !== undefined) return true
  const unshare = [user === 'root' ? '-n' : '-rn', 'sh', '-c', command, 'sh']
  if (spawnSync('unshare', [...unshare, 'true']).status !== 0) return false
  const child = spawn('unshare', [...unshare, process.execPath, ...process.execArgv, ...process.argv.slice(1)], {
    stdio: 'inherit',
    env: { ...process.env, [markerEnvVar]: '1' },
  })
  for (const signal of ['SIGINT', 'SIGTERM', 'SIGHUP'] as const) {
    process.prependListener(signal, () => child.kill(signal))
  }
  return process.exit(await new Promise<number>((resolve) => child.once('close', (code) => resolve(code ?? 1))))
}
