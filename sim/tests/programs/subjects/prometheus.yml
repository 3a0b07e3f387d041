scrape_configs:
  - job_name: web
    consul_sd_configs:
      - server: "{addr}"
        services: [web]
