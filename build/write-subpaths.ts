/** `npm run subpaths`: regenerates `typesVersions` in package.json from its `exports`. */
import { readFileSync, writeFileSync } from 'node:fs'
import { manifestFile, typesVersions } from './subpaths.js'

const manifest = JSON.parse(readFileSync(manifestFile, 'utf8')) as object
writeFileSync(manifestFile, `${JSON.stringify({ ...manifest, typesVersions }, undefined, 2)}\n`)
