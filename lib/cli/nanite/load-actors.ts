import { readdir } from 'node:fs/promises'
import { basename, extname, join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { warnOnce } from '../../common/warnings.js'
import { isActor, isActorClass, type Actor, type Agent } from '../../nanite/index.js'
import { createNaniteGlobal } from './namespace.js'

const scriptPattern = /\.[cm]?js$/
const typeScriptPattern = /(?<!\.d)\.([cm]?ts|tsx)$/

/**
 * Loads `actors/*.js` and then `init.js` from a directory, with `Nanite` defined as a global. Exported actors and actor
 * classes are registered automatically, unless the files have already registered them. The agent only starts serving
 * after all files have run.
 *
 * @throws Error if the directory has no actors
 */
export function loadActors(dir: string, agent: Agent): Promise<void> {
  return agent.startUp(() => registerActors(dir, agent))
}

async function registerActors(dir: string, agent: Agent): Promise<void> {
  const registered = new Set<unknown>()
  const namespace = createNaniteGlobal(agent)
  const register = (actor: Actor, prefix?: string): Agent => {
    agent.register(actor, prefix)
    registered.add(actor).add(actor.constructor)
    return agent
  }
  Object.assign(globalThis, { Nanite: Object.assign(namespace, { register, Dispatcher: { register } }) })
  const top = resolve(dir)
  const files = await listScripts(top, 'init')
  const exported = new Map<unknown, string>()
  for (const path of await listScripts(join(top, 'actors'))) {
    for (const value of listExports(await importFile(path))) if (!exported.has(value)) exported.set(value, path)
  }
  for (const path of files) await importFile(path)
  for (const [value, path] of exported) {
    if (registered.has(value)) continue
    // An anonymous default class is named after its file.
    if (isActorClass(value))
      register(new value(), /^_?default(_1)?$|^$/.test(value.name) ? basenameWithoutExtension(path) : undefined)
    else if (isActor(value) && !registered.has(value)) register(value)
  }
  if (agent.services.length > 0) return
  throw new Error(`${dir} has no actors: actors/*.js must export classes that extend Actor, with static expose`)
}

/**
 * Returns a module's exported values. A CommonJS module's exports, including `exports.default`, are read from the
 * properties of its default export.
 */
function listExports(module: Record<string, unknown>): unknown[] {
  const { default: inner } = module
  const isExports = typeof inner === 'object' && inner !== null && !isActor(inner)
  return [...Object.values(module), ...(isExports ? Object.values<unknown>({ ...inner }) : [])]
}

/**
 * Returns the paths of the scripts in a directory, sorted by name. Warns about TypeScript files that haven't been
 * compiled.
 */
async function listScripts(dir: string, what = 'actors'): Promise<string[]> {
  const found = await readdir(dir).catch((error: NodeJS.ErrnoException) => {
    if (error.code === 'ENOENT' && what === 'actors') return []
    throw error
  })
  const wanted = found.filter((name) => what === 'actors' || basenameWithoutExtension(name) === what)
  const names = wanted.filter((name) => scriptPattern.test(name))
  const compiled = new Set(names.map(basenameWithoutExtension))
  const skipped = wanted.filter((name) => typeScriptPattern.test(name) && !compiled.has(basenameWithoutExtension(name)))
  if (skipped.length > 0) {
    const remedy = 'compile each to JavaScript, or export its actors from a .js file'
    warnOnce(`TypeScript in ${dir}`, `the agent does not load ${skipped.join(', ')} in ${dir}: ${remedy}`)
  }
  return names.sort().map((name) => join(dir, name))
}

function basenameWithoutExtension(path: string): string {
  return basename(path, extname(path))
}

async function importFile(path: string): Promise<Record<string, unknown>> {
  return (await import(pathToFileURL(path).href)) as Record<string, unknown>
}
