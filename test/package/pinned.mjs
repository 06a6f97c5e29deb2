// Prints a package.json for a consumer project, with overrides that pin every package to its version in a lockfile.
import { readFileSync } from 'node:fs'

const { packages } = JSON.parse(readFileSync(process.argv[2], 'utf8'))
const overrides = {}
for (const [path, { name, version }] of Object.entries(packages)) {
  if (path === '') continue
  let rule = overrides
  for (const step of `/${path}`.split('/node_modules/').slice(1)) rule = rule[step] ??= {}
  // An aliased package has a `name` that differs from its path.
  rule['.'] = name === undefined ? version : `npm:${name}@${version}`
}
console.log(JSON.stringify({ name: 'consumer', private: true, overrides }))
