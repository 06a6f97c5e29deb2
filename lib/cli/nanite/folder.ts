import { readdir } from 'node:fs/promises'
import { basename, extname, join, resolve } from 'node:path'
import { pathToFileURL } from 'node:url'
import { warnOnce } from '../../common/warnings.js'
import { isActor, isActorClass, type Actor, type Agent } from '../../nanite/index.js'
import { namespaceOf } from './namespace.js'

const script = /\.[cm]?js$/
const typeScript = /(?<!\.d)\.([cm]?ts|tsx)$/

/**
 * Loads `actors/*.js` and then `init.js` of a folder, with `Nanite` as a global. Registers exported actors and classes
 * of actors that the files have not registered themselves. The agent serves only when all files have run.
 *
 * @throws Error if the folder has no actors
 */
export function loadActors(folder: string, agent: Agent): Promise<void> {
  return agent.startUp(() => registerActors(folder, agent))
}

async function registerActors(folder: string, agent: Agent): Promise<void> {
  const registered = new Set<unknown>()
  const namespace = namespaceOf(agent)
  const register = (actor: Actor, prefix?: string): Agent => {
    agent.register(actor, prefix)
    registered.add(actor).add(actor.constructor)
    return agent
  }
  Object.assign(globalThis, { Nanite: Object.assign(namespace, { register, Dispatcher: { register } }) })
  const top = resolve(folder)
  const files = await scripts(top, 'init')
  const exported = new Map<unknown, string>()
  for (const path of await scripts(join(top, 'actors'))) {
    for (const value of exportsOf(await load(path))) if (!exported.has(value)) exported.set(value, path)
  }
  for (const path of files) await load(path)
  for (const [value, path] of exported) {
    if (registered.has(value)) continue
    // an anonymous default class is named after its file
    if (isActorClass(value)) register(new value(), /^_?default(_1)?$|^$/.test(value.name) ? stemOf(path) : undefined)
    else if (isActor(value) && !registered.has(value)) register(value)
  }
  if (agent.services.length > 0) return
  throw new Error(`${folder} has no actors: actors/*.js must export classes that extend Actor, with static expose`)
}

/** The exports of a module. Those of CommonJS, including `exports.default`, are in its default export. */
function exportsOf(module: Record<string, unknown>): unknown[] {
  const { default: inner } = module
  const isExports = typeof inner === 'object' && inner !== null && !isActor(inner)
  return [...Object.values(module), ...(isExports ? Object.values<unknown>({ ...inner }) : [])]
}

/** Returns the paths of the scripts in a folder, sorted by name. Warns of TypeScript that is not compiled. */
async function scripts(folder: string, what = 'actors'): Promise<string[]> {
  const found = await readdir(folder).catch((error: NodeJS.ErrnoException) => {
    if (error.code === 'ENOENT' && what === 'actors') return []
    throw error
  })
  const wanted = found.filter((name) => what === 'actors' || stemOf(name) === what)
  const names = wanted.filter((name) => script.test(name))
  const compiled = new Set(names.map(stemOf))
  const skipped = wanted.filter((name) => typeScript.test(name) && !compiled.has(stemOf(name)))
  if (skipped.length > 0) {
    const remedy = 'compile each to JavaScript, or export its actors from a .js file'
    warnOnce(`TypeScript in ${folder}`, `the agent does not load ${skipped.join(', ')} in ${folder}: ${remedy}`)
  }
  return names.sort().map((name) => join(folder, name))
}

function stemOf(path: string): string {
  return basename(path, extname(path))
}

async function load(path: string): Promise<Record<string, unknown>> {
  return (await import(pathToFileURL(path).href)) as Record<string, unknown>
}
