import { accessSync, constants, realpathSync, statSync } from 'node:fs'
import { delimiter, isAbsolute, join } from 'node:path'
import { nonNodeRuntime } from '../../common/runtime.js'
import { TelepathineError } from '../../common/errors.js'
import type { AppSpec } from '../bundle/spec.js'

/**
 * Finds the Node.js executable to run an app with. A peer running on Bun or Deno uses the one on the PATH, because the
 * shim needs Node.js async hooks to match responses to tasks.
 *
 * @throws TelepathineError `ERR_OPTION` if this peer can't run the app
 */
export function findNode({ name, config }: AppSpec): string {
  const runtime = nonNodeRuntime()
  if (runtime === undefined) return process.execPath
  if (config.serialization !== 'json') {
    const rule = `serialization of ${name} must be json for a peer on ${runtime}, got ${config.serialization}`
    throw new TelepathineError('ERR_OPTION', `${rule}: change it, or run the peer with Node.js`)
  }
  const dirs = (process.env['PATH'] ?? '').split(delimiter).filter((dir) => isAbsolute(dir))
  const node = dirs.map((dir) => join(dir, process.platform === 'win32' ? 'node.exe' : 'node')).find(isNode)
  if (node !== undefined) return node
  throw new TelepathineError('ERR_OPTION', `${name} needs Node.js, also for a peer on ${runtime}: put node on the PATH`)
}

function isNode(path: string): boolean {
  try {
    accessSync(path, constants.X_OK)
    // `bun run` can put a symlink named `node` on the PATH that points to Bun.
    return statSync(path).isFile() && realpathSync(path) !== realpathSync(process.execPath)
  } catch {
    return false
  }
}
