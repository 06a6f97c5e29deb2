/**
 * `npm run docs`: writes the API reference to docs/api, with one page per entry point. With `--check`, it writes
 * nothing and fails if the pages are out of date. Either way, it fails if a public name is undocumented or a comment
 * has a broken link.
 */
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { parseArgs } from 'node:util'
import { Application, type ProjectReflection } from 'typedoc'
import { layOutPages } from './api-pages.js'
import { subpaths } from './subpaths.js'

const outputDir = 'docs/api'
const { check } = parseArgs({ options: { check: { type: 'boolean' } } }).values

const app = await Application.bootstrapWithPlugins({
  options: 'build/typedoc.json',
  entryPoints: subpaths.map(({ source }) => source),
})
layOutPages(app)
const project = await app.convert()
if (project !== undefined) {
  app.validate(project)
  if (!hasErrorsOrWarnings()) await (check ? compare(project) : write(project, outputDir))
}
if (project === undefined || hasErrorsOrWarnings()) process.exitCode = 1

function hasErrorsOrWarnings(): boolean {
  return app.logger.hasErrors() || app.logger.hasWarnings()
}

function write(model: ProjectReflection, path: string): Promise<void> {
  return app.outputs.writeOutput({ name: 'markdown', path }, model)
}

async function compare(model: ProjectReflection): Promise<void> {
  const scratch = mkdtempSync(join(tmpdir(), 'telepathine-api-'))
  try {
    await write(model, scratch)
    const [fresh, stored] = [readPages(scratch), readPages(outputDir)]
    const stale = [...new Set([...fresh.keys(), ...stored.keys()])].filter(
      (name) => fresh.get(name) !== stored.get(name),
    )
    if (stale.length > 0)
      app.logger.error(`${outputDir} is stale in ${stale.join(', ')}: run "npm run docs" and commit it`)
  } finally {
    rmSync(scratch, { recursive: true, force: true })
  }
}

function readPages(path: string): Map<string, string> {
  const names = existsSync(path) ? readdirSync(path).filter((name) => name.endsWith('.md')) : []
  return new Map(names.map((name) => [name, readFileSync(join(path, name), 'utf8')]))
}
