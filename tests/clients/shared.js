// The Node version of shared.py: shared.js CLIENT write|read SERVERS [WRITER...]
'use strict';
const assert = require('assert');
const { call } = require('./values.js');

const KEYS = 60;
const expected = (writer, number) => `${writer} wrote ${number}`;

const clients = {
    memjs: (servers) => {
        const client = require('memjs').Client.create(servers.join(','));
        const text = ({ value }) => (value === null ? undefined : value.toString());
        return {
            store: (key, value) => client.set(key, value, {}),
            fetch: async (key) => text(await client.get(key)),
        };
    },
    memcached: (servers) => {
        const client = new (require('memcached'))(servers);
        return {
            store: (key, value) => call(client, 'set', key, value, 0),
            fetch: (key) => call(client, 'get', key),
        };
    },
    'memcache-plus': (servers) => {
        const client = new (require('memcache-plus'))({ hosts: servers });
        return {
            store: (key, value) => client.set(key, value).then(() => true),
            fetch: (key) => client.get(key),
        };
    },
};

const countFound = async (fetch, writer) => {
    let count = 0;
    for (let number = 0; number < KEYS; number++) {
        const value = await fetch(`shared-${writer}-${number}`);
        if (value !== undefined && value !== null) {
            assert.strictEqual(value.toString(), expected(writer, number), `${writer}, ${number}`);
            count++;
        }
    }
    return count;
};

const main = async () => {
    const [name, action, servers, ...writers] = process.argv.slice(2);
    const { store, fetch } = clients[name](servers.split(','));
    if (action === 'write') {
        for (let number = 0; number < KEYS; number++) {
            assert.strictEqual(await store(`shared-${name}-${number}`, expected(name, number)), true);
        }
    }
    for (const writer of writers) {
        console.log(name, writer, await countFound(fetch, writer), KEYS);
    }
};

main().then(() => process.exit(0), (error) => { console.error(error); process.exit(1); });
