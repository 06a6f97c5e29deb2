/** Finds the test files for an argument of `npm test` that isn't a suite. */
import { readFileSync, realpathSync, statSync } from 'node:fs'
import { join, posix, relative, resolve, sep } from 'node:path'
import { isLong, testFiles, projectRoot } from './suites.js'

export interface Selection {
  /** Files that each run in their own process, including any slow tests that they define with `long()`. */
  readonly separate: readonly string[]
  /** Files whose quick tests share a process. */
  readonly shared: readonly string[]
  /** Long test files that match too, but only run when they are named. */
  readonly omitted: readonly string[]
}

/**
 * Selects the tests for a test file, a directory, a source file, or part of a test's path. Long test files can take
 * minutes and need servers, so one only runs if the argument names that file alone.
 *
 * @param cwd the directory that relative paths are tried in first, before the project root
 * @returns undefined if no test matches
 */
export function selectTests(argument: string, cwd = projectRoot): Selection | undefined {
  // Editors and stack traces append a line and column.
  const name = argument.replaceAll('\\', '/').replace(/(:\d+){1,2}$/, '')
  const path = findPath(name, cwd)
  if (path?.startsWith('..')) return undefined
  if (path?.endsWith('.test.ts')) return { separate: [path], shared: [], omitted: [] }
  const files = path === undefined ? testsNamed(name) : testsForPath(path)
  if (files.length === 0) return undefined
  const long = files.filter(isLong)
  if (path === undefined && files.length === 1 && long.length === 1) return { separate: long, shared: [], omitted: [] }
  return { separate: [], shared: files.filter((file) => !isLong(file)), omitted: long }
}

/** Returns the path of an existing file or directory, relative to the project root. */
function findPath(name: string, cwd: string): string | undefined {
  if (name === '') return undefined
  // Also try the `.ts` extension, because import specifiers end in `.js`, and the project root and `lib`, because
  // `npm test` and ARCHITECTURE.md give paths relative to them. A bare word is more likely to be part of a test's name.
  const names = [name, name.replace(/\.js$/, '.ts'), `${name}.ts`]
  const bases = [cwd, projectRoot, ...(name.includes('/') ? [join(projectRoot, 'lib')] : [])]
  const found = bases.flatMap((base) => names.map((each) => resolve(base, each))).find(exists)
  return found && relative(projectRoot, realpathSync.native(found)).replaceAll(sep, '/')
}

function exists(path: string): boolean {
  try {
    return Boolean(statSync(path))
  } catch {
    return false
  }
}

function testsNamed(part: string): string[] {
  const wanted = part.toLowerCase().replace(/\.[jt]sx?$/, '.')
  return /\w/.test(wanted) ? testFiles().filter((file) => file.includes(wanted)) : []
}

function testsForPath(path: string): string[] {
  if (statSync(resolve(projectRoot, path)).isFile()) return /\.[cm]?[jt]sx?$/.test(path) ? testsForModule(path) : []
  if (path === '' || path === 'lib') return testFiles()
  const below = testsBelow(toTestPath(path))
  return below.length > 0 || path.startsWith('test/') ? below : nearestTests(toTestPath(path))
}

/**
 * Returns the tests named after a module, and those that import it. A module without a quick test of its own is tested
 * through its neighbors, so the tests of its directory are added.
 */
function testsForModule(path: string): string[] {
  const stem = toTestPath(path).replace(/\.\w+$/, '')
  const own = testFiles().filter((file) => file.replace(/(\.long|\.deep)?\.test\.ts$/, '') === stem)
  const importers = testFiles().filter((file) => importsModule(file, path))
  const isTestHelper = path.startsWith('test/') && importers.length > 0
  const neighbors = isTestHelper || own.some((file) => !isLong(file)) ? [] : nearestTests(posix.dirname(stem))
  return [...new Set([...own, ...importers, ...neighbors])].sort()
}

/** Maps a source path to the path of its tests: `lib/gossip` to `test/gossip`, and `bench` to `test/bench`. */
function toTestPath(path: string): string {
  return /^test(\/|$)/.test(path) ? path : `test/${path.replace(/^lib\//, '')}`
}

function testsBelow(dir: string): string[] {
  return testFiles().filter((file) => file.startsWith(`${dir}/`) || file.startsWith(`${dir}.`))
}

/** Returns the tests of `dir`, or of its closest parent below `test` that has quick tests. */
function nearestTests(dir: string): string[] {
  if (dir !== 'test' && !dir.startsWith('test/')) return []
  const files = testsBelow(dir)
  const isTopLevel = dir.split('/').length <= 2
  return isTopLevel || files.some((file) => !isLong(file)) ? files : nearestTests(posix.dirname(dir))
}

/** Whether a test imports a module directly, or through the fixtures and other helpers in `test`. */
function importsModule(file: string, module: string): boolean {
  const reached = new Set([file])
  for (const each of reached) {
    if (each.startsWith('test/')) for (const imported of importsOf(each)) reached.add(imported)
  }
  return reached.has(module)
}

const importsByFile = new Map<string, string[]>()

/** Returns the project files that a file imports at run time. */
function importsOf(file: string): string[] {
  let files = importsByFile.get(file)
  if (files === undefined) {
    const text = readFileSync(join(projectRoot, file), 'utf8')
    files = Array.from(text.matchAll(/^import (?!type )[^']*'(\.[^']+)'/gm), ([, name]) => {
      const path = posix.join(posix.dirname(file), name!)
      return [path.replace(/\.js$/, '.ts'), path.replace(/\.js$/, '.tsx'), path].find((each) =>
        exists(join(projectRoot, each)),
      )
    }).filter((path) => path !== undefined)
    importsByFile.set(file, files)
  }
  return files
}
